#!/usr/bin/env bash
# Repeats `make test` with little CPU time and new seeds, to find flaky tests: make test-repeat
#
#   tests/repeat.sh [ROUNDS [ARGUMENT...]]    default: 4 rounds; the arguments go to tests/run.sh
#
# Odd rounds run next to one busy loop per core, and even rounds on a single core. SKEIN_TEST_SEED fixes the seed.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
rounds="${1:-4}"
[[ "$rounds" =~ ^[1-9][0-9]*$ ]] || { echo "usage: make test-repeat ARGS='ROUNDS [TEST...]'" >&2; exit 2; }
[ $# = 0 ] || shift
logs="${CARGO_TARGET_DIR:-target}/repeat"
mkdir -p "$logs"

loops=()
stop_loops() {
    [ ${#loops[@]} = 0 ] || kill "${loops[@]}" 2>/dev/null || true
    loops=()
}
trap stop_loops EXIT

# The compiler gets the whole machine.
tests/run.sh "$@" --no-run
# In a container, core 0 may be unavailable.
core="$(sed -nE 's/^Cpus_allowed_list:\s*([0-9]+).*/\1/p' /proc/self/status)"
failed=0
for round in $(seq "$rounds"); do
    if ((round % 2)); then
        load="next to busy loops" prefix=()
        for _ in $(seq "$(nproc)"); do
            # The loop ends with this script, even if that is killed.
            while kill -0 $$; do :; done 2>/dev/null &
            loops+=($!)
        done
    else
        load="on one core" prefix=(taskset --cpu-list "$core")
    fi
    seed="${SKEIN_TEST_SEED:-$((RANDOM << 15 | RANDOM))}" log="$logs/$round.log" start=$SECONDS
    echo "round $round of $rounds, $load, with SKEIN_TEST_SEED=$seed"
    if SKEIN_TEST_SEED="$seed" "${prefix[@]}" tests/run.sh "$@" &>"$log"; then
        echo "  passed after $((SECONDS - start)) s"
    else
        failed=$((failed + 1))
        echo "  FAILED after $((SECONDS - start)) s; see $log"
    fi
    stop_loops
done
echo "$failed of $rounds rounds failed"
[ "$failed" = 0 ]
