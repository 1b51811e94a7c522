#!/usr/bin/env bash
# Demonstrates Skein on this machine: three masters and three agents of a secured cluster run a service from a Compose
# file on one Docker daemon, and survive the loss of the leader, a container and an agent. As root, it also restores
# the data of a lost node. Installs Docker if it is missing, and compiles the binaries.
#
# Every line with a check mark was verified, and the exit code is 0 only if all checks passed. The cluster keeps
# running, and the last lines suggest commands to try.
#
# SKEIN_BINARIES=DIR    uses these binaries instead of compiling them: /usr/bin for an installed package
# SKEIN_DEMO_PORT=7070  the masters' first port (see common.sh)

set -euo pipefail
# shellcheck source=tests/demo/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"
cd "$root"
# shellcheck source=tests/demo/prepare.sh
source tests/demo/prepare.sh
compose=tests/demo/compose.yaml
checks=0 failed=0

# --- printing --------------------------------------------------------------

if [ -t 1 ]; then
    bold=$'\e[1m' fact=$'\e[1;36m' green=$'\e[32m' red=$'\e[31m' dim=$'\e[2m' plain=$'\e[0m' erase=$'\r\e[K'
else
    bold='' fact='' green='' red='' dim='' plain='' erase=''
fi
step() { printf '\n%s%s%s\n' "$bold" "$*" "$plain"; }
# run COMMAND...: shows a command as the reader would type it. Its output is logged, and printed on failure.
run() {
    printf '%s   $ %s%s\n' "$dim" "$*" "$plain"
    "$@" >"$home/logs/command.log" 2>&1 || { cat "$home/logs/command.log" >&2; stop_with "this command failed"; }
}
# show COMMAND...: as `run`, with the output.
show() { run "$@"; sed 's/^/   /' "$home/logs/command.log"; }

# verify CLAIM COMMAND...: checks a claim. In CLAIM, TIME is replaced with the time since `begin`, and REQUESTS with the
# number of responses that clients received.
verify() {
    local claim="$1" mark="$green✓$plain"
    shift
    checks=$((checks + 1))
    if ! "$@"; then
        mark="$red✗ not true:$plain"
        failed=$((failed + 1))
    fi
    claim="${claim/TIME/$fact$(elapsed)$plain}"
    if [[ "$claim" = *REQUESTS* ]]; then claim="${claim/REQUESTS/$(wc -l <"$home/answers")}"; fi
    printf ' %s %s\n' "$mark" "$claim"
}

stop_with() {
    printf '\n%sdemo: %s%s\n' "$red" "$*" "$plain" >&2
    [ ! -d "$home/logs" ] || printf 'demo: logs in %s, make demo-down removes everything\n' "$home/logs" >&2
    exit 1
}

now_ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }
begin() { began="$(now_ms)"; }
elapsed() {
    local ms
    ms=$(($(now_ms) - began))
    if [ "$ms" -lt 60000 ]; then printf '%d.%d s' $((ms / 1000)) $((ms % 1000 / 100)); else printf '%d min %d s' $((ms / 60000)) $((ms / 1000 % 60)); fi
}
# within SECONDS COMMAND...: retries until the command succeeds, and fails on timeout.
within() {
    local until
    until=$(($(now_ms) + $1 * 1000))
    shift
    until "$@"; do
        [ "$(now_ms)" -lt "$until" ] || return 1
        sleep 0.02
    done
}

# --- querying the cluster and Docker ---------------------------------------

skein() { "$bin/skein" "$@"; }
json() { skein "$@" -o json 2>/dev/null || true; }
leader() { json cluster status | jq -r '.leader // ""'; }
has_leader() { [ -n "$(leader)" ]; }
nodes_ready() { [ "$(json node ls | jq '[.[] | select(.liveness == "LIVENESS_READY")] | length')" = "$1" ]; }
# The instances that should run and are healthy.
instances() { json service ps "$service" | jq -c '.[] | select(.desired == "DESIRED_RUN" and .observed.phase == "PHASE_READY")'; }
# "container id, start, pid" of each running container. A restart changes the line.
containers() {
    local ids
    mapfile -t ids < <(demo_containers --quiet)
    [ "${#ids[@]}" -eq 0 ] || docker inspect --format '{{.Id}} {{.State.StartedAt}} {{.State.Pid}}' "${ids[@]}" 2>/dev/null | sort
}
# healthy COUNT [CONTAINERS]: masters and Docker agree that COUNT instances are healthy and no others
# run, and none of CONTAINERS was restarted.
healthy() {
    local said now
    said="$(instances | jq -r .observed.containerId | sort)" now="$(containers)"
    [ "$(wc -l <<<"$said")" = "$1" ] && [ "$said" = "$(cut -d ' ' -f 1 <<<"$now")" ] \
        && [ -z "$(comm -23 <(echo "${2:-$now}") <(echo "$now"))" ]
}
untouched() { [ -z "$(comm -23 <(echo "$1") <(containers))" ]; }

# --- the processes ---------------------------------------------------------

start_master() {
    local name="$1" peers=() peer
    for peer in "${masters[@]}"; do peers+=("$peer=$(cluster_address "$peer")"); done
    launch "$name" "$bin/skein-master" run --name "$name" --data-dir "$home/$name" \
        --api-address "$(api_address "$name")" --cluster-address "$(cluster_address "$name")" \
        --initial-masters "$(IFS=,; echo "${peers[*]}")" --cluster-key-file "$home/cluster.key" \
        --socket "$home/$name.sock" --provider-dir "$root/examples/pools" --autoscale-period 1s \
        --network-mode host-ports
}

start_agent() {
    launch "$1" "$bin/skein-agent" run --name "$1" --data-dir "$home/$1" --join "$join" \
        --advertise-address 127.0.0.1 --ingress-address "$(ingress_of "$1")" \
        --dns-address "$(name_server_of "$1")" --label "zone=$(zone_of "$1")" --docker-host "$docker_host"
}

# --- the steps -------------------------------------------------------------

check_that_nothing_is_in_the_way() {
    local name address
    for name in "${masters[@]}" "${agents[@]}" "$spare"; do
        if is_alive "$name"; then stop_with "a demo is running already ($name): make demo-down ends it"; fi
    done
    if [ -d "$home" ]; then tests/demo/down.sh >/dev/null; fi
    for name in "${masters[@]}"; do
        for address in "$(api_address "$name")" "$(cluster_address "$name")"; do
            if (exec 3<>"/dev/tcp/${address/://}") 2>/dev/null; then
                stop_with "$address is in use by another process: stop it, or choose other ports with SKEIN_DEMO_PORT=..."
            fi
        done
    done
}

form_cluster() {
    step "Start three masters and three agents"
    local name login
    begin
    "$bin/skein-master" new-key "$home/cluster.key"
    for name in "${masters[@]}"; do start_master "$name"; done
    # The user who runs a master does not need to log in on its Unix socket.
    SKEIN_MASTERS="unix:$home/m1.sock"
    verify "the masters have elected a leader after TIME" within 20 has_leader
    # Prints the `skein login` command for the new user.
    login="$(skein user add demo --role admin 2>/dev/null || true)"
    skein login "${login##* }" >/dev/null 2>&1 || stop_with "the demo cannot log in"
    SKEIN_MASTERS="$(all_api_addresses)"
    verify "they refuse plain text, and clients without a login" refuses_strangers
    json cluster status | jq -re '.clusterId' >"$home/cluster-id" || stop_with "the cluster has no id"
    begin
    join="$(json cluster join-token node | jq -r '"\(.token)@\(.apiAddresses | join(","))"')"
    for name in "${agents[@]}"; do start_agent "$name"; done
    verify "3 nodes have joined after TIME" within 20 nodes_ready 3
}

# Prints the error that an unauthenticated client gets. It contains "TLS_REQUIRED" or "NO_TOKEN".
as_stranger() { env SKEIN_CONTEXTS=/dev/null "$@" "$bin/skein" service ls 2>&1 || true; }
refuses_strangers() {
    [[ "$(as_stranger)" = *TLS_REQUIRED* ]] \
        && [[ "$(as_stranger SKEIN_CLUSTER_PIN="$(json context ls | jq -r '.[0].pin')")" = *NO_TOKEN* ]]
}

deploy() {
    step "Deploy a Compose file with three replicas"
    local before
    begin
    run skein stack deploy -c "$compose" "$stack"
    within 30 healthy 3 || stop_with "the service does not run after 30 s"
    verify "3 instances are healthy after TIME, each on another node" runs_everywhere
    verify "port $WEB_PORT of each node balances: of 30 requests, each instance serves 10" is_balanced
    show skein service ps "$service"
    # Names lead to other nodes only if the agents run as root.
    [ "$(id -u)" != 0 ] || verify "containers reach the service by its name: http://web:8080" within 10 is_found_by_name
    before="$(containers)"
    begin
    run skein service scale "$service=5"
    verify "5 instances are healthy after TIME, and the first 3 were not touched" within 30 healthy 5 "$before"
}

runs_everywhere() { [ "$(instances | jq -r .nodeName | sort -u | wc -l)" = 3 ]; }

is_balanced() {
    local name hosts
    for name in "${agents[@]}"; do
        within 5 curl --silent --fail --max-time 3 --output /dev/null "http://$(ingress_of "$name"):$WEB_PORT/" || return 1
        hosts="$(curl --silent --fail --max-time 3 "http://$(ingress_of "$name"):$WEB_PORT/?[1-30]" | jq -r .hostname)"
        [ "$(sort <<<"$hosts" | uniq -c | awk '{print $1}' | xargs)" = "10 10 10" ] || return 1
    done
}

# The response must come from a container other than the client's.
is_found_by_name() { skein exec "$service.1" /skein-sample get http://web:8080/ 2>/dev/null | jq -e '.hostname | test("^demo-web-[23]$")' >/dev/null; }

# repeat_requests GAP COUNT SECONDS URL: starts curl every GAP ms, without waiting for the previous response.
# Its own option --rate needs version 7.84, which Ubuntu 22.04 lacks.
repeat_requests() {
    local due left
    due="$(now_ms)"
    for _ in $(seq "$2"); do
        curl --silent --max-time "$3" --output /dev/null --write-out '%{http_code}\n' "$4" >>"$home/answers" &
        # By the clock, because a busy machine takes long to start curl.
        due=$((due + $1)) && left=$((due - ${EPOCHREALTIME/[.,]/} / 1000))
        [ "$left" -le 0 ] || sleep "${left}e-3"
    done
    wait
}

# send_requests NODE RATE: sends RATE requests per second to the node's published port until `all_answered`.
send_requests() {
    : >"$home/answers"
    (trap 'wait; exit' TERM && repeat_requests 100 3000 3 "http://$(ingress_of "$1"):$WEB_PORT/?[1-$(($2 / 10))]") &
    clients=$!
}
all_answered() {
    kill "$clients" 2>/dev/null || true
    wait "$clients" 2>/dev/null || true
    all_succeeded
}
all_succeeded() { [ "$(sort -u "$home/answers")" = 200 ]; }

# send_slow_requests GAP COUNT: an instance serves one of these requests at a time.
send_slow_requests() (repeat_requests "$1" "$2" 60 "http://$(ingress_of n1):$WEB_PORT/serial?ms=700")

try_change() { skein service scale --detach "$service=6" >/dev/null 2>&1; }

# Checks that the master reports having caught up with the leader.
caught_up() {
    local index
    index="$(json cluster status | jq -r .appliedIndex)"
    [ -n "$index" ] && [ "$(json --master "$(api_address "$1")" cluster status | jq --argjson index "$index" '(.appliedIndex | tonumber) >= ($index | tonumber)')" = true ]
}

# kill_container_of NODE: sets `others` to the containers that remain.
kill_container_of() {
    local victim
    victim="$(instances | jq -r --arg node "$1" 'select(.nodeName == $node) | .observed.containerId' | head -n 1)"
    others="$(containers | grep -v "^$victim")"
    begin
    docker kill "$victim" >/dev/null
}

break_parts() {
    step "Break parts of it, while clients send 50 requests a second"
    local before old endpoint others clients
    send_requests n2 50
    before="$(containers)"
    old="$(leader)"
    begin
    end "$old" KILL
    verify "kill -9 of the leading master: another one accepts a change after TIME" within 20 try_change
    verify "the change takes effect: a 6th instance runs, and no container was touched" within 30 healthy 6 "$before"
    start_master "$old"
    kill_container_of n3
    verify "kill -9 of a container: its agent has replaced it after TIME" within 20 healthy 6 "$others"
    before="$(containers)"
    endpoint="$(instances | jq -r 'select(.nodeName == "n1") | .endpoints[0] | "\(.address):\(.port)"' | head -n 1)"
    end n1 KILL
    verify "kill -9 of an agent: its containers keep running and responding" runs_without_agent "$before" "$endpoint"
    start_agent n1
    kill_container_of n1
    verify "the next agent takes them over: it replaces one that is killed after TIME" within 20 healthy 6 "$others"
    verify "the killed master is back and has caught up" within 20 caught_up "$old"
    verify "all ${fact}REQUESTS requests$plain during these failures succeeded" all_answered
}

runs_without_agent() { untouched "$1" && curl --silent --fail --max-time 3 --output /dev/null "http://$2/"; }

pool_is_empty() { [ "$(json pool inspect burst | jq '.nodes // [] | length')" = 0 ] && nodes_ready 3; }
runs_in_pool() {
    [ "$(json service ps demo_batch | jq '[.[] | select(.desired == "DESIRED_RUN" and .observed.phase == "PHASE_READY")] | length')" = 2 ] \
        && [ "$(json pool inspect burst | jq '[.nodes[]? | select(.phase == "POOL_PHASE_JOINED")] | length')" = 2 ]
}
has_grown() { sleep 0.2 && [ "$(instances | wc -l)" = 6 ]; }
is_small_again() { pool_is_empty && healthy 2; }

# The provider of this pool is examples/pools/local-pool: it starts and stops agents on this machine.
write_pool() {
    local words="local-pool $home/pool $bin/skein-agent"
    cat >"$home/pool.yaml" <<END
pools:
  burst:
    provider:
      exec:
        create: $words --advertise-address 127.0.0.1 --proxy-threads 0 --dns-address off --docker-host $docker_host
        delete: $words
        list: $words
    max: 3
    template: {cpus: '1', memory: 1G}
    quiet: 2s
    cooldown: 1s
END
}

follow_the_load() {
    step "Let instances and nodes follow the load, without any reservations"
    local clients
    run skein stack deploy -c "$compose" -c tests/demo/autoscale.yaml "$stack"
    : >"$home/answers"
    # Until the quick requests of the previous step have left the autoscaler's window.
    send_slow_requests 1000 20
    begin
    send_slow_requests 100 100 &
    clients=$!
    verify "ten times the requests take web to 6 instances within TIME" within 60 has_grown
    wait "$clients"
    show skein autoscale history "$service"
    verify "all ${fact}REQUESTS requests$plain succeeded" all_succeeded
    write_pool
    run skein pool apply -f .demo/pool.yaml
    begin
    run skein stack deploy -c tests/demo/batch.yaml "$stack"
    verify "2 more instances do not fit: 2 nodes are added, and run them after TIME" within 40 runs_in_pool
    begin
    run skein service rm demo_batch
    verify "without load, 2 instances are left and the added nodes are removed after TIME" within 90 is_small_again
    skein pool rm burst >/dev/null
}

has_backup() { json volume ls | jq -e 'any(.name == "skeindemo_notes" and .lastBackupAt != null)' >/dev/null || { sleep 0.5 && false; }; }
is_down() { [ "$(json node inspect "$1" | jq -r .liveness)" = LIVENESS_DOWN ] || { sleep 0.2 && false; }; }
has_note() { [ "$(skein exec skeindemo_db.1 -- /skein-sample cat /data/note 2>/dev/null)" = "$spare" ]; }

# All agents share one Docker daemon, so the node's containers and volume are deleted as its disk would be.
destroy_spare_node() {
    local id
    id="$(json node inspect "$spare" | jq -r .id)"
    end "$spare" KILL
    demo_containers --all --quiet --filter "label=io.skein.node=$id" | xargs --no-run-if-empty docker rm --force >/dev/null
    docker volume rm skeindemo_notes >/dev/null
    rm -rf "${home:?}/$spare/backups"
}

restore_lost_data() {
    step "Lose a node with its data, without having configured any backups"
    local name
    if [ "$(id -u)" != 0 ]; then
        echo "   Skipped: only root can read Docker's volumes, so this cluster takes no backups."
        return
    fi
    start_agent "$spare"
    within 20 nodes_ready 4 || stop_with "the node $spare has not joined"
    for name in "${agents[@]}"; do skein node pause "$name" >/dev/null 2>&1; done
    begin
    run skein stack deploy -c tests/demo/data.yaml skeindemo
    for name in "${agents[@]}"; do skein node activate "$name" >/dev/null 2>&1; done
    verify "a new service's volume on $spare has a backup after TIME" within 60 has_backup
    destroy_spare_node
    within 60 is_down "$spare" || stop_with "the node $spare is not marked as down"
    begin
    run skein volume restore --node "$spare" -y
    verify "$spare and its disk are gone: another node has the data after TIME" within 30 has_note
    skein node rm "$spare" --force >/dev/null 2>&1
}

console_link() {
    launch console "$bin/skein" console --no-open
    for _ in $(seq 100); do grep -s -m 1 '^http://' "$home/logs/console.log" && return; sleep 0.1; done
    echo "not started; see $home/logs/console.log"
}

say_goodbye() {
    cat >"$home/env" <<END
export SKEIN_MASTERS="$SKEIN_MASTERS"
export SKEIN_CONTEXTS="$SKEIN_CONTEXTS" # the demo's login
export PATH="$bin:\$PATH"
END
    cat <<END

${bold}The cluster keeps running. Try:$plain
   . .demo/env                            # addresses and login, for this shell
   skein service ps $service --watch
   skein node drain n2
   skein autoscale explain $service
   skein top
   make demo-down                         # removes the demo

${bold}Console:$plain $(console_link)
END
}

unset SKEIN_CONTEXT SKEIN_TOKEN SKEIN_CLUSTER_PIN SKEIN_JOIN
export SKEIN_MASTERS SKEIN_CONTEXTS="$home/contexts.toml"
docker_host="${DOCKER_HOST:-unix:///var/run/docker.sock}"

check_that_nothing_is_in_the_way
prepare
start_ms="$(now_ms)"
mkdir -p "$home/pids"
form_cluster
deploy
break_parts
follow_the_load
restore_lost_data
began="$start_ms"
if [ "$failed" -gt 0 ]; then
    printf '\n%s%d of %d checks failed%s (logs in %s)\n' "$red" "$failed" "$checks" "$plain" "$home/logs"
    exit 1
fi
printf '\n%sAll %d checks passed%s, in %s after the preparation.\n' "$green$bold" "$checks" "$plain" "$(elapsed)"
say_goodbye
