#!/usr/bin/env bash
# The privileged steps of test machines. `machines.rs` calls this script from the network namespace of the switch.
#
#   machine.sh supervise SET                      creates the set's cgroups; removes the set when stdin is closed
#   machine.sh prioritize SET                     gives the set CPU time before other processes
#   machine.sh boot SET NAME BRIDGE ADDRESS       in a new PID namespace: becomes the machine's systemd
#   machine.sh power-off|freeze|thaw|starve|stop-starving SET NAME
#
# SET is a directory with these entries:
#   shared/       /mnt on every machine
#   opt/NAME      a link to a directory that every machine has read-only at /opt/NAME
#   cgroups       the set's cgroup in each hierarchy; each machine has a child cgroup in all of them
#   NAME/disk     the machine's ext4 image, which holds its changes to the host's root file system
#   NAME/files    while the machine runs, a link to its root directory

set -euo pipefail
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
command="$1" set="$2" name="${3:-}" bridge="${4:-}" address="${5:-}"
machine="$set/$name"

die() { echo "machine.sh $command $name: $*" >&2; exit 1; }

# retry COMMAND...: for up to 30 seconds.
retry() {
    local deadline=$((SECONDS + 30))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || die "timeout: $*"
        sleep 0.01
    done
}

# --- cgroups ---------------------------------------------------------------

# Prints the parent of the set's cgroup in each hierarchy. With cgroup v1 that is the cgroup of this process, whose
# limits then apply to the machines. With v2 only the root can have both processes and children with controllers.
parent_cgroups() {
    awk 'NR == FNR { split($0, field, ":"); split(field[2], names, ","); own[names[1]] = field[3]; next }
        $2 !~ /^\/sys\/fs\/cgroup/ { next }
        $3 == "cgroup2" { print $2, "/" }
        $3 == "cgroup" { split($4, options, ","); for (i in options) if (options[i] in own) print $2, own[options[i]] }
        ' /proc/self/cgroup /proc/mounts | while read -r mount own; do
        if [ -d "$mount$own" ]; then echo "$mount${own%/}"; else echo "$mount"; fi
    done
}

create_cgroup() {
    local file
    mkdir "$1"
    # A cpuset of cgroup v1 starts without CPUs and memory.
    if [ -e "$1/tasks" ] && [ -e "$1/cpuset.cpus" ]; then
        for file in cpuset.cpus cpuset.mems; do cat "${1%/*}/$file" >"$1/$file"; done
    fi
}

# Sets `cgroups` to those of the machine, or without a name to those of the whole set.
find_cgroups() {
    local cgroup
    cgroups=()
    while read -r cgroup; do
        if [ -d "$cgroup/$name" ]; then cgroups+=("$cgroup/$name"); fi
    done <"$set/cgroups"
}

# set_frozen 0|1: uses the freezer of cgroup v1 if there is one. Fails until all processes have reached that state.
set_frozen() {
    local cgroup states=(THAWED FROZEN)
    for cgroup in "${cgroups[@]}"; do
        [ -e "$cgroup/freezer.state" ] || continue
        echo "${states[$1]}" >"$cgroup/freezer.state"
        grep -qx "${states[$1]}" "$cgroup/freezer.state" && return 0 || return 1
    done
    for cgroup in "${cgroups[@]}"; do
        [ -e "$cgroup/cgroup.freeze" ] || continue
        echo "$1" >"$cgroup/cgroup.freeze"
        grep -qx "frozen $1" "$cgroup/cgroup.events" && return 0 || return 1
    done
    die "the kernel has no cgroup freezer"
}

# limit_cpu MICROSECONDS|max: the CPU time per 100 ms.
limit_cpu() {
    local cgroup
    for cgroup in "${cgroups[@]}"; do
        if [ -e "$cgroup/cpu.max" ]; then echo "$1" >"$cgroup/cpu.max"; return; fi
        if [ -e "$cgroup/cpu.cfs_quota_us" ]; then echo "${1/max/-1}" >"$cgroup/cpu.cfs_quota_us"; return; fi
    done
    die "the kernel has no CPU controller"
}

# Ten times the default weight.
prioritize() {
    local cgroup
    for cgroup in "${cgroups[@]}"; do
        if [ -e "$cgroup/cpu.weight" ]; then echo 1000 >"$cgroup/cpu.weight"; return; fi
        if [ -e "$cgroup/cpu.shares" ]; then echo 10240 >"$cgroup/cpu.shares"; return; fi
    done
    die "the kernel has no CPU controller"
}

# Kills all processes in the cgroups, and fails until the cgroups are gone. With their last process, the kernel
# removes the namespaces, and with them the mounts and network interfaces.
remove_cgroups() {
    local state
    find_cgroups
    [ "${#cgroups[@]}" -gt 0 ] || return 0
    find "${cgroups[@]}" -name cgroup.procs -exec cat {} + | sort -u | grep -vx 0 | xargs --no-run-if-empty kill -KILL
    # With cgroup v1, a frozen process does not even die.
    find "${cgroups[@]}" -name freezer.state | while read -r state; do echo THAWED >"$state"; done
    find "${cgroups[@]}" -depth -type d -delete
} 2>/dev/null

# --- the disk --------------------------------------------------------------

# Makes the file system discard everything that was not synced: ioctl EXT4_IOC_SHUTDOWN with NOLOGFLUSH.
drop_unsynced_writes() {
    perl -e 'open(my $fs, "<", $ARGV[0]) or die $!; my $flags = pack("I", 2); ioctl($fs, 0x8004587d, $flags) or die $!' "$1"
}

# A process outside of the machine that has one of its files open, such as a profiler, delays this.
disks_are_detached() { ! grep -qsF "$machine" /sys/block/loop*/loop/backing_file; }

# Runs in the new root directory at the first boot. Of the host's services, only the journal and Docker's socket remain.
prepare_system() {
    local program
    rm -rf etc/systemd/system/* usr/lib/systemd/system/{sysinit,local-fs,multi-user,timers}.target.wants \
        etc/{fstab,hostname,resolv.conf,hosts,machine-id,docker,skein} var/{lib,log}/skein var/log/journal \
        usr/lib/systemd/system-generators var/lib/man-db/auto-update usr/sbin/policy-rc.d root/.config/skein root/.docker
    find usr/lib/systemd/system/sockets.target.wants -type l -not -name 'systemd-journald*' -delete
    mkdir -p etc/docker etc/systemd/system/sockets.target.wants
    ln -s /lib/systemd/system/docker.socket etc/systemd/system/sockets.target.wants/
    touch etc/fstab etc/machine-id
    echo "$name" >etc/hostname
    echo "nameserver ${address%.*}.254" >etc/resolv.conf
    echo "127.0.0.1 localhost $name" >etc/hosts
    if [ -e "$set/opt/docker" ]; then
        for program in "$set"/opt/docker/usr/{bin,sbin}/*; do
            [ -L "$program" ] || ln -sf "${program#"$set"}" "${program#"$set"/opt/docker/}"
        done
        echo '{"features": {"containerd-snapshotter": true}, "exec-opts": ["native.cgroupdriver=systemd"]}' \
            >etc/docker/daemon.json
    fi
    touch .prepared
    sync --file-system .
}

# --- the first process of a machine ----------------------------------------

connect_to_switch() {
    local number="${address##*.}"
    # The kernel may not have removed the port of an earlier set's machine yet.
    nsenter --net=/proc/self/fd/3 ip link delete "$bridge-$number" 2>/dev/null || true
    nsenter --net=/proc/self/fd/3 ip link add "$bridge-$number" master "$bridge" up type veth peer eth0 netns 1
    # On a real machine, udev gives docker0 a fixed MAC address.
    ip -batch - <<END
link set lo up
link set eth0 address $(printf '02:00:0a:00:00:%02x' "$number") up
address add $address/24 dev eth0
route add default via ${address%.*}.254
link add docker0 address 02:42:ac:11:00:01 type bridge
END
}

mount_disks() {
    local directory disk="$machine/mount/disk" root="$machine/mount/system"
    mkdir -p "$disk" "$root"
    # The host's page cache outlives the machine, so a sync does not have to reach the host's disk.
    mount -o loop,nobarrier,noinit_itable "$machine/disk" "$disk"
    mkdir -p "$disk"/{changes,work,docker,containerd}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$disk/changes,workdir=$disk/work" "$root"
    cd "$root"
    [ -e .prepared ] || prepare_system
    mount --mkdir --bind "$disk" .disk
    # Images need an overlay file system of their own, which cannot write to another one.
    for directory in docker containerd; do mount --mkdir --bind "$disk/$directory" "var/lib/$directory"; done
    mount --bind "$set/shared" mnt
    for directory in "$set"/opt/*; do mount --mkdir --bind -o ro "$directory" "opt/${directory##*/}"; done
}

mount_kernel_file_systems() {
    local mount type options device
    mount -t proc proc proc
    # Settings that the machines share with the host are read-only. Network settings belong to the namespace.
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sysfs sys
    grep -E '^\S+ /sys/fs/cgroup(/\S+)? (cgroup2?|tmpfs) ' /proc/mounts | while read -r _ mount type options _; do
        # Without options: those of cgroup2 are global, and systemd makes the tmpfs of cgroup v1 read-only itself.
        [ "$type" = cgroup ] || options=rw
        mount --mkdir -t "$type" -o "$options" "$type" ".$mount"
    done
    mount -t tmpfs tmpfs tmp
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs -o mode=755 tmpfs dev
    mkdir dev/{pts,shm,mqueue,hugepages,net}
    mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    for device in null zero full random urandom tty net/tun; do
        if [ -e "/dev/$device" ]; then cp -a "/dev/$device" "dev/$device"; fi
    done
}

init() {
    local pid
    # The host's /proc is still mounted, so this is the pid on the host.
    read -r pid _ </proc/self/stat
    connect_to_switch
    mount_disks
    mount_kernel_file_systems
    ln -sfn "/proc/$pid/root" "$machine/files"
    mkdir -p .host
    pivot_root . .host
    umount --lazy /.host
    mount --make-rshared /
    hostname "$name"
    exec env -i PATH="$PATH" container=skein-test /lib/systemd/systemd --system --unit=multi-user.target 3<&-
}

# --- commands --------------------------------------------------------------

supervise() {
    local parent cgroup controller
    trap clean_up EXIT
    touch "$set/cgroups"
    for parent in $(parent_cgroups); do
        cgroup="$parent/${set##*/}"
        echo "$cgroup" >>"$set/cgroups"
        create_cgroup "$cgroup"
        [ -e "$cgroup/cgroup.controllers" ] || continue
        for controller in $(<"$cgroup/cgroup.controllers"); do echo "+$controller" >"$cgroup/cgroup.subtree_control"; done
    done
    echo ready
    # The pipe is closed when the test exits, even if it is killed.
    read -r _ || true
}

clean_up() {
    retry remove_cgroups
    rm -rf --one-file-system "$set"
    retry disks_are_detached
}

# Runs as the first process of a new PID namespace. Its parent stays outside of the machine's cgroups: with cgroup v2,
# systemd cannot enable controllers in a cgroup that contains a process from outside.
boot() {
    local cgroup
    while read -r cgroup; do
        create_cgroup "$cgroup/$name"
        echo 0 >"$cgroup/$name/cgroup.procs"
    done <"$set/cgroups"
    [ -e "$machine/disk" ] \
        || mke2fs -q -t ext4 -m 0 -J size=16 -N 100000 -E lazy_itable_init,lazy_journal_init,nodiscard "$machine/disk" 4G
    exec unshare --net --mount --uts --ipc --cgroup "$0" init "$set" "$name" "$bridge" "$address" 3</proc/self/ns/net
}

power_off() {
    find_cgroups
    if [ -d "$machine/files/.disk" ]; then
        # Frozen first, so that no process sees its disk fail.
        retry set_frozen 1
        drop_unsynced_writes "$machine/files/.disk"
    fi
    rm -f "$machine/files"
    retry remove_cgroups
    machine="$machine/disk" retry disks_are_detached
}

case "$command" in
    supervise) supervise ;;
    boot) boot ;;
    init) init ;;
    power-off) power_off ;;
    freeze) find_cgroups && retry set_frozen 1 ;;
    thaw) find_cgroups && retry set_frozen 0 ;;
    prioritize) find_cgroups && prioritize ;;
    starve) find_cgroups && limit_cpu 1000 ;;
    stop-starving) find_cgroups && limit_cpu max ;;
    *) die "unknown command" ;;
esac
