# Boot machines: boot.sh DIRECTORY SOURCE PYTHON INSTALL GROUP ROOT NAMES [OPTION...]
#
# Each is a container with systemd as process 1. It sees the files below ROOT, and keeps its changes to
# them in memory. Before they start, the shell script INSTALL runs once for all, in the directory SOURCE
# and with this machine's network. Their own network connects only them: the first of NAMES has the
# address 10.9.0.1, the second 10.9.0.2, and so on. Each has a control group GROUP-MACHINE.
# Each boot has its own boot ID. The Python whose prefix is PYTHON is their /usr/local/bin/python3.15.
# A machine that ends while the file DIRECTORY-MACHINE.off exists has lost its power. This script
# then writes a line to the file, and boots the machine again when the file is removed.
# The options are for systemd-nspawn.
#
# machines.py runs this script in its own mount and process namespaces, so that nothing else is left behind.
set -e
directory=$1 source=$2 python=$3 install=$4 group=$5 root=$6 names=($7) options=("${@:8}")

overlay() {  # overlay ROOT LAYERS: mount at ROOT what the layers contain; changes go to ROOT.changes
    mkdir "$1" "$1.changes" "$1.work"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$1.changes,workdir=$1.work" "$1"
}

container() {  # container ROOT OPTION...
    systemd-nspawn --quiet --register=no --keep-unit --link-journal=no --console=pipe --directory "$@"
}

plug_in() {  # plug_in MACHINE NUMBER: give it a new network stack, and a cable to the switch
    ip netns add "$1"
    ip -n switch link add "$1" up master br0 type veth peer name eth0 netns "$1"
    ip -n "$1" link set lo up
    ip -n "$1" address add "10.9.0.$2/24" dev eth0
    ip -n "$1" link set eth0 address "02:00:00:00:00:0$2" up
}

boot() {  # boot MACHINE NUMBER
    local hierarchy
    for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/{systemd,unified}; do  # versions 2, 1, and both
        if [[ -e $hierarchy/cgroup.procs ]]; then
            mkdir "$hierarchy/$group-$1"
            echo $BASHPID >"$hierarchy/$group-$1/cgroup.procs"
        fi
    done
    plug_in "$1" "$2"
    overlay "$1" "installed.changes:$root"
    echo "$1" >"$1/etc/hostname"
    local status=133  # systemd-nspawn ends with this status when the machine reboots
    while ((status == 133)); do
        status=0
        container "$1" --machine="$1" --network-namespace-path="/run/netns/$1" \
            --capability=CAP_NET_ADMIN "${options[@]}" --boot || status=$?
        if [[ -e $directory-$1.off ]]; then
            # Sockets, addresses and firewall rules do not outlive a power cut.
            ip -n switch link delete "$1"
            ip netns delete "$1"
            echo off >"$directory-$1.off"
            while [[ -e $directory-$1.off ]]; do sleep 0.1; done
            plug_in "$1" "$2"
            status=133
        fi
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
# systemd-nspawn mounts a new boot ID over the kernel's at each boot. But ProtectProc gives serfd a
# /proc of its own, in which it would see this machine's ID, and take a reboot for a restart.
# That is so with Debian 12's systemd. Debian 13's keeps the mount, and cannot put another over it.
version=$(chroot installed systemctl --version | awk 'NR == 1 { print $2 }')
if ((version <= 252)); then
    units=installed/usr/lib/systemd/system
    mkdir -p $units/serfd.service.d
    cat >$units/boot-id.service <<END
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=cp /proc/sys/kernel/random/boot_id /run/boot_id
END
    cat >$units/serfd.service.d/boot-id.conf <<END
[Unit]
Wants=boot-id.service
After=boot-id.service
[Service]
BindReadOnlyPaths=/run/boot_id:/proc/sys/kernel/random/boot_id
END
fi
# A copy, because the original may be in a home directory, which serfd's user cannot enter.
mkdir -p installed/opt/python3.15
cp --archive "$python"/{bin,lib} installed/opt/python3.15
ln -sf /opt/python3.15/bin/python3.15 installed/usr/local/bin
# pip may need these variables to find packages.
settings=$(env | sed -n 's/^\(PIP_[A-Z_]*\|[a-z]*_proxy\)=.*/--setenv=\1/p')
container installed --bind-ro="$source" --bind-ro=/etc/hosts --chdir="$source" $settings \
    --as-pid2 sh -exc "$install"
umount installed

ip netns add switch
ip -n switch link add br0 up type bridge forward_delay 0
for index in "${!names[@]}"; do
    boot "${names[index]}" $((index + 1)) &
done
wait -n
