#!/usr/bin/env bash
# Runs on a test machine without Skein: installs, upgrades, removes and purges the packages that build.sh has put into
# /mnt. The upgrade and the downgrade are the commands of docs/operate/upgrade.md.

set -Eeuo pipefail
export DEBIAN_FRONTEND=noninteractive
# shellcheck source=/dev/null
. /mnt/variables
work="$(mktemp -d)" stack=packages
echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/99yes

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() {
    trap - ERR
    journalctl --no-pager --lines 40 >&2
    printf 'FAILED: %s\n' "$*" >&2
    exit 1
}
trap 'fail "line $LINENO: $BASH_COMMAND"' ERR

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

is_running() { systemctl is-active --quiet "$@"; }
started_at() { systemctl show --value --property ExecMainStartTimestampMonotonic "$1"; }
node_is_ready() { skein node ls -o json | jq -e 'map(.liveness) == ["LIVENESS_READY"]'; }
containers() { docker ps --all --quiet --no-trunc --filter "label=io.skein.service-name=${stack}_web" "$@"; }
container_runs() { [ "$(containers --filter status=running | wc -l)" = 1 ]; }
no_container() { [ -z "$(containers)" ]; }
files() {
    find /etc /usr /var/lib /var/log -xdev -name '*skein*' -print
}

files >"$work/before"

step "install"
dpkg --install "/mnt/$old" >/dev/null
if is_running skein-master || is_running skein-agent; then fail "a new installation starts a service"; fi
said="$(systemd-analyze verify skein-{master,agent,network,tunnel}.service skein-probe.socket skein-reboot-check.timer 2>&1)" || fail "systemd-analyze: $said"
[ -z "$said" ] || fail "systemd-analyze: $said"
man --where skein-service-ps skein-master-run skein-agent-run skein-volumes >/dev/null || fail "manual pages are missing"
bash -c '. /usr/share/bash-completion/completions/skein && complete -p skein' >/dev/null || fail "bash completion"
[ -s /usr/share/skein/proto/skein/v1/service.proto ] || fail "the .proto files are missing"

step "start a cluster with the settings of the package"
systemctl enable --quiet --now skein-master skein-agent
until_ok "the node joins" node_is_ready
said="$(setpriv --reuid nobody --clear-groups --reset-env skein node ls 2>&1)" && fail "a user without a login sees the nodes"
[[ "$said" = *TLS_REQUIRED* ]] || fail "a user without a login is told: $said"
cat <<'END' | skein stack deploy --quiet -c - "$stack"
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

# Checks the features for which the agent needs privileges.
until_ok "port 80 is open" sh -c 'ss -ltn | grep "0.0.0.0:80 "'
until_ok "the name server is open" sh -c 'ss -lun | grep "10.248.0.1:53 "'
until_ok "the service has a virtual address" sh -c 'ip address show lo | grep "inet 10.254."'

until_ok "the service answers" curl --silent --fail http://127.0.0.1/

# The clients exit when their standard input is closed. A debug build on a shared core sustains this rate.
exec {clients}> >(/opt/skein/harness balance-peer clients --address 127.0.0.1:80 --per-second 200 >"$work/requests" 2>&1 || exit 1)
requests=$!

step "upgrade"
sed -i 's/^#reserve-cpu/reserve-cpu/' /etc/skein/agent.toml
# Where the agent keeps the secrets of containers.
install -d -m 700 /run/skein/secrets
master="$(started_at skein-master)" agent="$(started_at skein-agent)"
sh -c "cd /mnt && $upgrade" >"$work/output" 2>&1 || fail "$upgrade: $(cat "$work/output")"
for service in skein-master skein-agent; do
    is_running "$service" || fail "$service does not run after the upgrade"
done
[ "$master" -lt "$(started_at skein-master)" ] || fail "the master was not restarted"
[ "$agent" -lt "$(started_at skein-agent)" ] || fail "the agent was not restarted"
[ "$(started_at skein-master)" -lt "$(started_at skein-agent)" ] || fail "the agent was restarted before the master"
grep -q '^reserve-cpu' /etc/skein/agent.toml || fail "changed settings were lost"
until_ok "the node is back" node_is_ready
exec {clients}>&-
wait "$requests" || fail "requests failed during the upgrade: $(cat "$work/requests")"
step "$(cat "$work/requests")"
[ "$(stat --format %U /run/skein/secrets)" = root ] || fail "the upgrade took the secrets from the agent"
[ "$(containers) $(docker inspect --format '{{.State.StartedAt}}' "$container")" = "$container $begun" ] \
    || fail "the upgrade touched a container"

step "go back to the version before"
sh -c "cd /mnt && $downgrade" >"$work/output" 2>&1 || fail "$downgrade: $(cat "$work/output")"
[ "$(dpkg-query --show --showformat '${Version}' skein)" = "$VERSION" ] || fail "the newer package is still there"
for service in skein-master skein-agent; do
    is_running "$service" || fail "$service does not run after the way back"
done
until_ok "the node is back" node_is_ready
[ "$(containers) $(docker inspect --format '{{.State.StartedAt}}' "$container")" = "$container $begun" ] \
    || fail "the way back touched a container"
skein stack rm --quiet "$stack"
until_ok "the container is removed" no_container

step "lock the master"
is_locked() { [[ "$(skein cluster status 2>&1)" = *"skein cluster unlock"* ]]; }
skein cluster lock >"$work/unlock-key" 2>/dev/null
until_ok "the key is locked" grep -q "LOCKED" /var/lib/skein/master/cluster.key
systemctl restart skein-master
until_ok "the master waits for the unlock key" is_locked
skein cluster unlock <"$work/unlock-key" >/dev/null
until_ok "the node is back" node_is_ready
systemd-creds encrypt --name=unlock-key - /etc/skein/unlock-key.cred <"$work/unlock-key" 2>/dev/null
install -D -m 644 /dev/stdin /etc/systemd/system/skein-master.service.d/override.conf <<'END'
[Service]
LoadCredentialEncrypted=unlock-key:/etc/skein/unlock-key.cred
END
systemctl daemon-reload
systemctl restart skein-master
until_ok "systemd unlocks the master" node_is_ready
systemctl revert skein-master 2>/dev/null
rm /etc/skein/unlock-key.cred

step "updates of the system"
# shellcheck disable=SC2016
perl -e 'do "/etc/needrestart/conf.d/skein.conf"; my $rules = $nrconf{override_rc};
    exit !grep { "skein-master.service" =~ $_ && !$rules->{$_} } keys %$rules' || fail "needrestart restarts the master"
dnf_reports() {
    printf '#!/bin/sh\necho "%s"\nexit 1\n' "$1" | install /dev/stdin /usr/bin/needs-restarting
    systemctl start skein-reboot-check.service
}
dnf_reports "Error: no database"
test ! -e /run/reboot-required || fail "an error of dnf requires a reboot"
dnf_reports "Reboot is required"
rm /run/reboot-required /usr/bin/needs-restarting || fail "a required reboot is not noticed"

step "remove, then reinstall"
dpkg --remove skein >/dev/null
dpkg --install "/mnt/$old" >/dev/null
for service in skein-master skein-agent; do
    is_running "$service" || fail "$service does not run after the reinstallation"
done
until_ok "the master waits for the unlock key" is_locked
skein cluster unlock <"$work/unlock-key" >/dev/null
until_ok "the node is back" node_is_ready

step "remove, then purge"
dpkg --remove skein >/dev/null
if is_running skein-master || is_running skein-agent; then fail "a removed service runs"; fi
if ip address show lo | grep "inet 10.254."; then fail "a virtual address is left"; fi
if ip rule | grep 10.248.; then fail "the routed network is left"; fi
test -e /etc/skein/agent.toml -a -d /var/lib/skein/master || fail "settings or data are gone before the purge"
dpkg --purge skein >/dev/null
files | diff "$work/before" - || fail "a purge leaves files"
if test -e /run/skein; then fail "a purge leaves /run/skein"; fi

step "upgrade a cluster in plain text, with its data on a mount point"
mkdir /var/lib/skein
mount --bind /var/lib/skein /var/lib/skein
dpkg --install /mnt/plain.deb >/dev/null
systemctl start skein-master skein-agent
until_ok "the node joins" node_is_ready
node="$(skein node ls -o json | jq -r '.[].id')"
dpkg --install "/mnt/$old" >/dev/null
until_ok "the node is back" node_is_ready
[ "$(skein node ls -o json | jq -r '.[].id')" = "$node" ] || fail "the upgrade began another cluster"
until_ok "the cluster can be secured" skein cluster secure --finish
dpkg --purge skein >/dev/null
umount /var/lib/skein
rmdir /var/lib/skein || fail "a purge leaves files on a mount point"

step "install and remove the tarball"
sh -c 'tar -C /tmp -xzf /mnt/skein-*.tar.gz && /tmp/skein-*/install.sh' >/dev/null
# The shell remembers where the package had its binaries.
hash -r
systemctl start skein-master skein-agent
until_ok "the node joins" node_is_ready
sh -c '/tmp/skein-*/install.sh --uninstall' >/dev/null
if is_running skein-master || is_running skein-agent; then fail "an uninstalled service runs"; fi
rm -r /etc/skein /var/lib/skein /var/log/skein
files | diff "$work/before" - || fail "uninstalling leaves files"
step "done"
