#!/usr/bin/env bash
# Builds the fuzzer and runs its targets one at a time, until the first failure. See docs/design/testing.md.
#
#   tests/fuzz/run.sh [TARGET|all] [SECONDS]    default: all, 600 seconds each
#   tests/fuzz/run.sh TARGET FILE               replays one input

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
all="$(basename -s .rs tests/fuzz/src/targets/*.rs)"
targets="${1:-all}"
argument="${2:-600}"
if ! grep -qxF -- "$targets" <<<"$all"$'\nall' || ! [[ -f $argument || $argument =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: make fuzz ARGS='[all|${all//$'\n'/|}] [SECONDS|FILE]'" >&2
    exit 64
fi
if [ "$targets" = all ]; then targets="$all"; fi

tests/setup.sh fuzz
# An explicit --target keeps the instrumentation out of build scripts and procedural macros.
host="$(rustc --print host-tuple)"
coverage=(-Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})
RUSTFLAGS="-Cpasses=sancov-module ${coverage[*]}" \
    "${CARGO:-cargo}" build -p skein-fuzz --features libfuzzer-sys --profile fuzz --target "$host"

build="${CARGO_TARGET_DIR:-target}"
for target in $targets; do
    corpus="$build/fuzz/corpus/$target"
    input="$corpus" seconds="$argument"
    if [ -f "$argument" ]; then input="$argument" seconds=0; fi
    SKEIN_FUZZ_CORPUS="$corpus" "$build/$host/fuzz/skein-fuzz" "$input" -max_total_time="$seconds" \
        -timeout=10 -print_funcs=0 -print_final_stats=1 -artifact_prefix="$build/fuzz/$target-"
done
