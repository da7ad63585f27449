# Boot machines: boot.sh DIRECTORY SOURCE INSTALL GROUP ROOT NAMES [OPTION...]
#
# Each is a container with systemd as process 1. It sees the files below ROOT, and keeps its changes to
# them in memory. Before they start, the shell script INSTALL runs once for all, in the directory SOURCE
# and with this machine's network. Their own network connects only them: the first of NAMES has the
# address 10.9.0.1, the second 10.9.0.2, and so on. Each has a control group GROUP-MACHINE.
# The options are for systemd-nspawn.
#
# machines.py runs this script in its own mount and process namespaces, so that nothing else is left behind.
set -e
directory=$1 source=$2 install=$3 group=$4 root=$5 names=($6) options=("${@:7}")

overlay() {  # overlay ROOT LAYERS: mount at ROOT what the layers contain; changes go to ROOT.changes
    mkdir "$1" "$1.changes" "$1.work"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$1.changes,workdir=$1.work" "$1"
}

container() {  # container ROOT OPTION...
    systemd-nspawn --quiet --register=no --keep-unit --link-journal=no --console=pipe --directory "$@"
}

boot() {  # boot MACHINE ADDRESS
    local hierarchy
    for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/{systemd,unified}; do  # versions 2, 1, and both
        if [[ -e $hierarchy/cgroup.procs ]]; then
            mkdir "$hierarchy/$group-$1"
            echo $BASHPID >"$hierarchy/$group-$1/cgroup.procs"
        fi
    done
    ip -n "$1" link set lo up
    ip -n "$1" address add "$2/24" dev eth0
    ip -n "$1" link set eth0 up
    overlay "$1" "installed.changes:$root"
    echo "$1" >"$1/etc/hostname"
    local status=133  # systemd-nspawn ends with this status when the machine reboots
    while ((status == 133)); do
        status=0
        container "$1" --machine="$1" --network-namespace-path="/run/netns/$1" \
            --capability=CAP_NET_ADMIN "${options[@]}" --boot || status=$?
    done
}

mount -t tmpfs tmpfs /run   # where systemd-nspawn and ip(8) keep files
mount -t tmpfs tmpfs "$directory"
cd "$directory"

overlay installed "$root"
# Without the services that are enabled on this machine, and with an empty log that outlives a reboot.
[[ $root != / ]] || rm -rf installed/etc/systemd/system
rm -rf installed/var/log/journal
mkdir -p installed/etc/systemd/system installed/var/log/journal
# pip may need these variables to find packages.
settings=$(env | sed -n 's/^\(PIP_[A-Z_]*\|[a-z]*_proxy\)=.*/--setenv=\1/p')
container installed --bind-ro="$source" --bind-ro=/etc/hosts --chdir="$source" $settings \
    --as-pid2 sh -exc "$install"
umount installed

ip netns add switch
ip -n switch link add br0 up type bridge forward_delay 0
for machine in "${names[@]}"; do
    ip netns add $machine
    ip -n switch link add $machine up master br0 type veth peer name eth0 netns $machine
done
for index in "${!names[@]}"; do
    boot "${names[index]}" 10.9.0.$((index + 1)) &
done
wait -n
