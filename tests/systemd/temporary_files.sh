# Whether a running script keeps its temporary files while a command restarts serfd:
#
#     sh -e temporary_files.sh COMMAND
#
# Run it as root on a booted machine whose serfd runs. scripts/test-deb uses it too.
cd /var/lib/serfd
cat > /usr/local/bin/stage <<'END'
#!/bin/sh
first=$(mktemp) second=$(mktemp -p /var/tmp)
echo kept | tee "$first" "$second"
echo "$first" > staged
while [ -e hold ]; do sleep 0.1; done
echo $(cat "$first" "$second") $(mktemp > /dev/null && echo writable) > result
END
chmod 755 /usr/local/bin/stage
echo 'plugins.stage = { plugin = "script", handlers = ["user:stage=/usr/local/bin/stage"] }' > /etc/serfd/stage.toml
chmod 644 /etc/serfd/stage.toml
serfctl reload
rm -f staged result
touch hold
serfctl event stage
timeout 60 sh -c 'until [ -s staged ]; do sleep 0.1; done'
test ! -e "$(cat staged)"  # the directory is private

before=$(systemctl show -P MainPID serfd)
(cd / && sh -ec "$1")
timeout 60 sh -c "while systemctl show -P MainPID serfd | grep -qx -e 0 -e $before; do sleep 0.1; done"
timeout 60 sh -c 'until systemctl -q is-active serfd; do sleep 0.1; done'

rm hold
timeout 60 sh -c 'until [ -s result ]; do sleep 0.1; done'
result=$(cat result)
rm staged result /etc/serfd/stage.toml /usr/local/bin/stage
echo "$result"
test "$result" = "kept kept writable"
