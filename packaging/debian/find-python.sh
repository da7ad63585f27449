# Debian 12 and 13 have no package of this Python, so the package cannot depend on one.
PYTHON=python3.15

links_from() (  # links_from PATH: prints each directory, link and file on the way to an existing file
    [ "$1" != / ] || return 0
    links_from "$(dirname "$1")"
    folder=$(readlink -f "$(dirname "$1")")
    step=${folder%/}/$(basename "$1")
    echo "$step"
    [ -L "$step" ] || return 0
    target=$(readlink "$step")
    case $target in /*) ;; *) target=$folder/$target ;; esac
    links_from "$target"
)

check_python() {  # check_python PATH: fails, and says why, unless the service can run serfd with it
    for step in $(links_from "$1"); do
        for hidden in /root /home /run/user /tmp /var/tmp; do  # by the unit
            case $step in "$hidden"/*)
                echo "$1 leads to $step, which the service cannot see." >&2
                return 1
            esac
        done
    done
    # As the user nobody, because the user serfd may not exist yet.
    setpriv --reuid 65534 --regid 65534 --clear-groups env -i "$1" -I -c 'if True:
        import ctypes, os, sqlite3, ssl, sys, zlib
        if "t" in sys.abiflags:
            sys.exit("This is a free-threaded build, which cannot load the libraries in the package.")
        if not os.path.samefile(sys.executable, sys.argv[1]):
            sys.exit(f"This is a script that starts {sys.executable}. Replace it with a link.")
    ' "$1" >&2 && return
    echo "A user other than root cannot run serfd with $1." >&2
    return 1
}

find_python() {  # prints the path of the host's Python, or fails with advice
    for path in /usr/local/bin/$PYTHON /usr/bin/$PYTHON; do
        if [ -e "$path" ] && check_python "$path"; then
            echo "$path"
            return
        fi
    done
    echo "serfd needs /usr/local/bin/$PYTHON or /usr/bin/$PYTHON. That may be a link to a Python" \
        "that all users can run, outside /root and /home. Provide it, and install serfd again." >&2
    return 1
}
