# shellcheck shell=bash disable=SC1090
# Runs on the first machine of docs/deploy/grpcurl.md. Follows the page's calls, and checks the effect of each one.

set -o pipefail
trap '[ $? = 0 ] || tail -n 20 ./*.log >&2' EXIT
# Each step runs in a new shell.
if [ -e session ]; then . ./session; fi

# show HEADING NUMBER: runs a block in its own shell, because this one ignores `set -e` inside a condition.
show() { bash -e -o pipefail "/mnt/page/$1/$2" && touch "/mnt/page/$1/$2.done"; }
# is FILTER COMMAND...: collects the command's JSON output in an array, and succeeds if the jq filter returns true.
is() { "${@:2}" | tee /dev/stderr | jq --exit-status --slurp "$1"; }
prints() { "${@:2}" | tee /dev/stderr | grep -E "$1"; }
eventually() {
    local output deadline=$((SECONDS + 90))
    until output=$("$@" 2>&1); do
        if [ "$SECONDS" -ge "$deadline" ]; then printf 'timeout: %s\n%s\n' "$*" "$output" >&2; return 1; fi
        sleep 0.5
    done
}
has_ready() {
    is ".[0].service.status | .ready == $2 and .readiness.state == \"READINESS_STATE_HEALTHY\"" \
        call ServiceService/GetService "{\"service\": \"$1\"}"
}
files_process() { docker ps --quiet --filter volume=files | xargs docker inspect --format '{{.State.Pid}}'; }
files_restarted() { local now && now=$(files_process) && [ "$now" != "$1" ] && has_ready files 1; }

connect() {
    for node in n1 n2 n3; do eventually prints "^$node .* ready " skein node ls; done
    . /mnt/page/Connect/1
    touch /mnt/page/Connect/1.done
    export token && export -f call
    { declare -p token && declare -f call && echo export -f call; } >session
    prints 'message ServiceSpec' show Connect 2
}

check_cluster() {
    eventually is '(.[0].members | map(select(.health == "MEMBER_HEALTH_HEALTHY")) | length == 3)
        and any(.[1].findings[]; .check == "masters")' show 'Cluster health' 1
    eventually is '[.[0].nodes, .[1].curves | length] == [3, 3]' show 'Node metrics' 1
}

check_web() {
    show 'Load balancing' 1
    eventually has_ready web 2
    for instance in web.1 web.2; do eventually prints "^[{].*$instance" show 'Load balancing' 2; done
    curl -fsS 'http://10.0.0.2:8000/log?line=hello'
    eventually prints '^web.[12] hello$' show Logs 1
    show Autoscaling 1
    eventually has_ready web 3
}

check_files() {
    local process
    show 'Priority and constraints' 1
    eventually has_ready files 1
    is '.[0] | .nodeName == "n1" and .priority == 90' show 'Priority and constraints' 2
    is '.[0].service.spec.restart.delay == "2s"' show Restarts 1
    eventually has_ready files 1
    process=$(files_process)
    show Restarts 2
    eventually files_restarted "$process"
}

check_alert_and_pool() {
    show 'An alert' 1
    show 'A node pool' 1
    eventually grep burst- /mnt/my-cloud.log
    eventually is 'any(.[0].alerts[]; .labels.alertname == "ManyReplicas" and .firedAt and .receivers == ["ops"])' \
        show 'An alert' 2
}

check_backups() {
    local note
    note=$(docker volume inspect --format '{{.Mountpoint}}' files)/note
    echo saved >"$note"
    is 'any(.backup)' show 'Back up and restore a volume' 1
    echo changed >"$note"
    show 'Back up and restore a volume' 2
    grep -x saved "$note"
    eventually has_ready files 1
    show 'Back up and restore the cluster state' 1
}

# The last step, which runs after all masters have stopped.
check_restore() {
    local block
    show 'Back up and restore the cluster state' 2
    eventually show 'Back up and restore the cluster state' 3
    eventually has_ready web 3
    for block in /mnt/page/*/[0-9]; do ls "$block.done"; done
}
