#!/usr/bin/env bash
# Tests the packages as their users meet them: builds them, checks them with lintian, and installs,
# upgrades, removes and purges them under systemd.
#
#   packaging/test.sh FOLDER_OF_BINARIES      (target/debug, after `make build`)
#
# The upgrade and the way back are the commands of docs/production.md. Both packages have the same
# programs; tests/upgrade.sh goes from the last release to this build.
#
# systemd runs in namespaces of its own, on a copy-on-write view of this machine: nothing is installed
# here. The agent uses this machine's Docker, with the image skein-sample:v1 of tests/setup.sh. It reaches
# the container through a network link that exists as long as the test.

set -Eeuo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

# The ends of this link: here, and on the machine. The range is reserved for tests of networks (RFC 2544).
here_address=198.18.53.1 machine_address=198.18.53.2

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() {
    trap - ERR
    if [ -n "${machine:-}" ]; then on journalctl --no-pager --lines 40 >&2 || cat "$work/console" >&2; fi
    printf 'FAILED: %s\n' "$*" >&2
    exit 1
}

# --- the machine: runs in new namespaces, and becomes systemd -------------------------------------

# boot FOLDER: FOLDER/packages is /mnt there.
boot() {
    local root="$1/root" device unit
    mount --make-rprivate /
    mkdir "$1/disk"
    mount -t tmpfs -o size=2g tmpfs "$1/disk"
    mkdir "$1"/disk/{changes,work} "$root"
    mount -t overlay overlay -o "lowerdir=/,upperdir=$1/disk/changes,workdir=$1/disk/work" "$root"
    mount --bind "$1/packages" "$root/mnt"
    cd "$root"

    # Only what the test enables runs, and what the kernel shares with this machine is read-only.
    rm -rf etc/systemd/system/*.wants etc/systemd/system/*.requires \
        usr/lib/systemd/system/{sysinit,local-fs,multi-user,timers}.target.wants
    find usr/lib/systemd/system/sockets.target.wants -not -name 'systemd-journald*' -type l -delete
    : >etc/fstab
    echo 'APT::Get::Assume-Yes "true";' >etc/apt/apt.conf.d/99yes
    for unit in docker.service docker.socket containerd.service; do
        ln -sf /dev/null "etc/systemd/system/$unit"
    done
    printf '#!/bin/sh\nexit 0\n' >usr/sbin/policy-rc.d
    # The agent publishes ports of containers at the other end of the link, as if that were an address of the machine.
    echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind
    mount -t proc proc proc
    mount --bind -o ro proc/sys proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs tmpfs tmp
    mount -t tmpfs tmpfs run
    touch run/docker.sock
    mount --bind /run/docker.sock run/docker.sock
    mount -t tmpfs tmpfs dev
    mkdir dev/{pts,shm,mqueue,hugepages}
    mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    for device in null zero full random urandom tty; do
        touch "dev/$device"
        mount --bind "/dev/$device" "dev/$device"
    done
    ln -s /proc/self/fd dev/fd
    # Otherwise units do not see their credentials.
    mount --make-rshared .
    ip link set lo up
    # Where containers ask for names.
    ip link add docker0 type bridge
    ip address add 172.17.0.1/16 dev docker0
    ip link set docker0 up
    exec env -i PATH="$PATH" container=skein-test chroot . /lib/systemd/systemd --system --unit=basic.target
}

if [ "${1:-}" = --boot ]; then boot "$2"; fi

# --- from outside ---------------------------------------------------------------------------------

[ -x "${1:-}/skein" ] && [ -x "$1/harness" ] || { sed -n '2,/^$/s/^# \{0,1\}//p' "$0" >&2; exit 64; }
binaries="$1"
work="$(mktemp -d)"
stack="packages-$$" link="skein-$$"
machine=
clean_up() {
    if [ -n "$machine" ]; then
        ip link delete "$link" 2>/dev/null || true
        kill -KILL "$machine" 2>/dev/null || true
        wait "$machine" 2>/dev/null || true
        # Only after a failure.
        containers | xargs -r docker rm --force >/dev/null
    fi
    rm -rf "$work"
}
trap clean_up EXIT
trap 'fail "line $LINENO: $BASH_COMMAND"' ERR
export COMPRESSION=none

step "build the package and the tarball"
mkdir "$work/packages"
# page PATTERN: the command of the manual that begins like this.
page() { grep -m 1 "^$1" "$here/../docs/production.md" | sed "s/_amd64/_$(dpkg --print-architecture)/"; }
upgrade="$(page 'apt install \./skein_')"
downgrade="$(page 'apt install --allow-downgrades \./skein_')"
version() { sed -E 's/.*skein_([^_]+)_.*/\1/' <<<"$1"; }
VERSION="$(version "$downgrade")"
export VERSION
old="$("$here/build.sh" deb "$binaries" "$work/packages")"
"$here/build.sh" dist "$binaries" "$work/packages" >/dev/null

# The same files with a higher version.
new="$work/packages/${upgrade##*/}"
dpkg-deb --raw-extract "$old" "$work/tree"
sed -i "s/^Version: .*/Version: $(version "$upgrade")/" "$work/tree/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$work/tree" "$new" >/dev/null

# An earlier package, whose settings began a cluster in plain text.
sed -i 's/^Version: .*/Version: 0.0.1/' "$work/tree/DEBIAN/control"
cat >"$work/tree/etc/skein/master.toml" <<'END'
name = "m1"
data-dir = "/var/lib/skein/master"
initial-masters = "m1=127.0.0.1:7071"
END
printf '%s = "%s"\n' masters 127.0.0.1:7070 advertise-address 127.0.0.1 >"$work/tree/etc/skein/agent.toml"
dpkg-deb --root-owner-group -Znone --build "$work/tree" "$work/packages/plain.deb" >/dev/null
rm -r "$work/tree"

step "check the package with lintian"
# Compression would only take time here, and the maintainer's address is that of who builds the package.
ignored=uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball
ignored+=,bogus-mail-host,bogus-mail-host-in-debian-changelog
lintian --allow-root --fail-on error --suppress-tags "$ignored" "$old" || fail "lintian found errors"

if [ "$(id -u)" != 0 ]; then
    echo "not root: the packages are not installed"
    exit 0
fi

step "start systemd"
setpriv --pdeathsig KILL unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child \
    "$0" --boot "$work" >"$work/console" 2>&1 </dev/null &
machine=$!

# The first process of the machine.
init() { tr -d ' ' <"/proc/$machine/task/$machine/children"; }

# on COMMAND...: runs it on the machine.
on() {
    nsenter --target "$(init)" --mount --pid --net --uts --ipc --cgroup --root --wd \
        env -i PATH="$PATH" LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@"
}

# until_ok WHAT COMMAND...: tries for 20 seconds.
until_ok() {
    local what="$1" deadline=$((SECONDS + 20))
    shift
    until "$@" >"$work/output" 2>&1; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            tail -n 20 "$work/output" >&2
            fail "$what"
        fi
        sleep 0.1
    done
}

is_running() { on systemctl is-active --quiet "$@"; }
started_at() { on systemctl show --value --property ExecMainStartTimestampMonotonic "$1"; }
node_is_ready() { on skein node ls -o json | jq -e 'map(.liveness) == ["LIVENESS_READY"]'; }
containers() { docker ps --all --quiet --no-trunc --filter "label=io.skein.service-name=${stack}_web" "$@"; }
container_runs() { [ "$(containers --filter status=running | wc -l)" = 1 ]; }
no_container() { [ -z "$(containers)" ]; }
files() {
    on find /etc /usr /var/lib /var/log -xdev \( -path /var/lib/docker -o -path /var/log/journal \) -prune \
        -o -name '*skein*' -print
}

until_ok "systemd starts" on systemctl is-active basic.target
ip link add "$link" type veth peer name outside netns "$(init)"
ip address add "$here_address/30" dev "$link"
ip link set "$link" up
on ip address add "$machine_address/30" dev outside
on ip link set outside up
files >"$work/before"

step "install"
on dpkg --install "/mnt/$(basename "$old")" >/dev/null
if is_running skein-master || is_running skein-agent; then fail "a new installation starts a service"; fi
said="$(on systemd-analyze verify skein-master.service skein-agent.service 2>&1)" || fail "systemd-analyze: $said"
[ -z "$said" ] || fail "systemd-analyze: $said"
on man --where skein-service-ps skein-master-run skein-agent-run skein-volumes >/dev/null || fail "manual pages are missing"
on bash -c '. /usr/share/bash-completion/completions/skein && complete -p skein' >/dev/null || fail "bash completion"

step "start a cluster with the settings of the package"
on sed -i "s/^advertise-address = .*/advertise-address = \"$here_address\"/" /etc/skein/agent.toml
on systemctl enable --quiet --now skein-master skein-agent
until_ok "the node joins" node_is_ready
said="$(on setpriv --reuid nobody --clear-groups skein node ls 2>&1)" && fail "a user without a login sees the nodes"
[[ "$said" = *TLS_REQUIRED* ]] || fail "a user without a login is told: $said"
cat <<'END' | on skein stack deploy --quiet -c - "$stack"
services:
  web:
    image: skein-sample:v1
    ports: ["80:8080"]
    stop_grace_period: 1s
    x-skein: { balance: { mode: http } }
END
container_runs || fail "no container runs"
container="$(containers)"
begun="$(docker inspect --format '{{.State.StartedAt}}' "$container")"

# What the agent needs privileges for.
until_ok "port 80 is open" on sh -c 'ss -ltn | grep "0.0.0.0:80 "'
until_ok "the name server is open" on sh -c 'ss -lun | grep "172.17.0.1:53 "'
until_ok "the service has a virtual address" on sh -c 'ip address show lo | grep "inet 10.254."'

until_ok "the service answers" on curl --silent --fail http://127.0.0.1/

# They end when their standard input does.
cp "$binaries/harness" "$work/packages/"
exec {clients}> >(on /mnt/harness balance-peer clients --address 127.0.0.1:80 --per-second 1000 >"$work/requests" 2>&1 || exit 1)
requests=$!

step "upgrade"
on sed -i 's/^#reserve-cpu/reserve-cpu/' /etc/skein/agent.toml
# Where the agent keeps the secrets of containers.
on install -d -m 700 /run/skein/secrets
master="$(started_at skein-master)" agent="$(started_at skein-agent)"
on sh -c "cd /mnt && $upgrade" >"$work/output" 2>&1 || fail "$upgrade: $(cat "$work/output")"
for service in skein-master skein-agent; do
    is_running "$service" || fail "$service does not run after the upgrade"
done
[ "$master" -lt "$(started_at skein-master)" ] || fail "the master was not restarted"
[ "$agent" -lt "$(started_at skein-agent)" ] || fail "the agent was not restarted"
[ "$(started_at skein-master)" -lt "$(started_at skein-agent)" ] || fail "the agent was restarted before the master"
on grep -q '^reserve-cpu' /etc/skein/agent.toml || fail "changed settings were lost"
until_ok "the node is back" node_is_ready
exec {clients}>&-
wait "$requests" || fail "requests failed during the upgrade: $(cat "$work/requests")"
step "$(cat "$work/requests")"
[ "$(on stat --format %U /run/skein/secrets)" = root ] || fail "the upgrade took the secrets from the agent"
[ "$(containers) $(docker inspect --format '{{.State.StartedAt}}' "$container")" = "$container $begun" ] \
    || fail "the upgrade touched a container"

step "go back to the version before"
on sh -c "cd /mnt && $downgrade" >"$work/output" 2>&1 || fail "$downgrade: $(cat "$work/output")"
[ "$(on dpkg-query --show --showformat '${Version}' skein)" = "$VERSION" ] || fail "the newer package is still there"
for service in skein-master skein-agent; do
    is_running "$service" || fail "$service does not run after the way back"
done
until_ok "the node is back" node_is_ready
[ "$(containers) $(docker inspect --format '{{.State.StartedAt}}' "$container")" = "$container $begun" ] \
    || fail "the way back touched a container"
on skein stack rm --quiet "$stack"
until_ok "the container is removed" no_container

step "lock the master"
is_locked() { [[ "$(on skein cluster status 2>&1)" = *"skein cluster unlock"* ]]; }
on skein cluster lock >"$work/unlock-key" 2>/dev/null
until_ok "the key is locked" on grep -q "LOCKED" /var/lib/skein/master/cluster.key
on systemctl restart skein-master
until_ok "the master waits for the unlock key" is_locked
on skein cluster unlock <"$work/unlock-key" >/dev/null
until_ok "the node is back" node_is_ready
on systemd-creds encrypt --name=unlock-key - /etc/skein/unlock-key.cred <"$work/unlock-key" 2>/dev/null
on install -D -m 644 /dev/stdin /etc/systemd/system/skein-master.service.d/override.conf <<'END'
[Service]
LoadCredentialEncrypted=unlock-key:/etc/skein/unlock-key.cred
END
on systemctl daemon-reload
on systemctl restart skein-master
until_ok "systemd unlocks the master" node_is_ready
on systemctl revert skein-master 2>/dev/null
on rm /etc/skein/unlock-key.cred

step "remove, then purge"
on dpkg --remove skein >/dev/null
if is_running skein-master || is_running skein-agent; then fail "a removed service runs"; fi
if on ip address show lo | grep "inet 10.254."; then fail "a virtual address is left"; fi
on test -e /etc/skein/agent.toml -a -d /var/lib/skein/master || fail "settings or data are gone before the purge"
on dpkg --purge skein >/dev/null
files | diff "$work/before" - || fail "a purge leaves files"
if on test -e /run/skein; then fail "a purge leaves /run/skein"; fi

step "upgrade a cluster in plain text"
on dpkg --install /mnt/plain.deb >/dev/null
on systemctl start skein-master skein-agent
until_ok "the node joins" node_is_ready
node="$(on skein node ls -o json | jq -r '.[].id')"
on dpkg --install "/mnt/$(basename "$old")" >/dev/null
until_ok "the node is back" node_is_ready
[ "$(on skein node ls -o json | jq -r '.[].id')" = "$node" ] || fail "the upgrade began another cluster"
until_ok "the cluster can be secured" on skein cluster secure --finish
on dpkg --purge skein >/dev/null

step "install and remove the tarball"
on sh -c 'tar -C /tmp -xzf /mnt/skein-*.tar.gz && /tmp/skein-*/install.sh' >/dev/null
on systemctl start skein-master skein-agent
until_ok "the node joins" node_is_ready
on sh -c '/tmp/skein-*/install.sh --uninstall' >/dev/null
if is_running skein-master || is_running skein-agent; then fail "an uninstalled service runs"; fi
on rm -r /etc/skein /var/lib/skein /var/log/skein
files | diff "$work/before" - || fail "uninstalling leaves files"
step "done"
