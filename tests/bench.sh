#!/usr/bin/env bash
# Runs the benchmarks on the binaries of `make release`: make bench [ARGS='writes --quick'].
#
# `tests/bench.sh --help` lists benchmarks and options. `scheduler` selects the benchmarks that need no cluster. The
# others need root, because they run on test machines. SKEIN_BENCH_PROFILE=dist measures the binaries of `make dist`.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
profile="${SKEIN_BENCH_PROFILE:-release}"

# Names come before options. Without a name, all benchmarks run.
names=()
while [[ "${1:--}" != -* ]]; do names+=("$1") && shift; done
is_selected() { [[ ${#names[@]} = 0 || " ${names[*]} " = *" $1 "* ]]; }

# A step that fails costs only its own figures.
status=0
try() { "$@" || { echo "failed: $*" >&2 && status=1; }; }

if [ "${names[*]}" != scheduler ]; then
    if is_selected writes; then try tests/setup.sh etcd; fi
    if is_selected balance || is_selected routes || is_selected network; then try tests/setup.sh rivals; fi
    if is_selected backups || is_selected moves || is_selected copies; then try tests/setup.sh postgres; fi
    if is_selected backups; then try tests/setup.sh xfs; fi
    if is_selected deploy; then try tests/setup.sh compose; fi

    # Built separately, so that the features of the tests do not change the measured binaries. Selecting the whole
    # workspace reuses most of their libraries.
    make --no-print-directory "$profile"
    "${CARGO:-cargo}" build ${CI:+--locked} --profile "$profile" --workspace --bin harness --features skein-tests/machines

    echo "# Commit $(git describe --always --dirty), profile $profile, Linux $(uname -r), $(nproc) cores" \
        "($(lscpu | sed -n 's/^Model name: *//p')), load $(cut -d ' ' -f 1 /proc/loadavg)"
    # A leader holds a connection for every agent.
    ulimit -n "$(ulimit -Hn)"
    read -ra on_machines <<<"${names[*]/scheduler/}"
    try "${CARGO_TARGET_DIR:-target}/$profile/harness" bench "${on_machines[@]}" "$@"
fi
if is_selected scheduler && [ "$*" != --help ]; then
    try "${CARGO:-cargo}" bench --quiet ${CI:+--locked} --no-fail-fast -p skein-master-planner --features testing \
        --bench placement --bench planner --bench traffic
fi
exit "$status"
