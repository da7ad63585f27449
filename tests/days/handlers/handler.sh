# The script of `my_script` and `my_pair`, and the hooks' program: sh handler.sh TABLE PART, with the payload on stdin.
table=$1
part=$2
read -r number act times where
run="$SERF_SELF_NAME $table $part $number"

note() {
    echo "$(date +%s.%N) $run $1" >>"$DAY_RECORD"
}

earlier_runs=$(grep -c " $run [^e]" "$DAY_RECORD")
if [ "$earlier_runs" -ge "$times" ] || [ "$act" = later ]; then
    act=ok
fi
if [ "$where" != any ] && [ "$where" != "$SERF_SELF_NAME" ]; then
    act=ok
fi
# One script of a pair always succeeds.
if [ "$table" = my_pair ] && [ "$part" = $((number % 2 + 1)) ]; then
    act=ok
fi

note "$act"
case $act in
    slow) sleep 1 ;;
    hang) sleep 60 ;;
    crash) kill -9 $$ ;;
esac
note end
case $act in
    fail) echo no database >&2; exit 1 ;;
    quiet) echo FAILED; exit 2 ;;
esac
