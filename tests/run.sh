#!/usr/bin/env bash
# Runs one tier of the tests. The test targets of the Makefile call this script.
#
#   tests/run.sh [ARGUMENT...]            the integration tests that need only Rust
#   tests/run.sh --unit [ARGUMENT...]     the same, and the unit tests of every crate
#   tests/run.sh --system [ARGUMENT...]   the others, which are marked as ignored; needs root and tests/setup.sh
#   tests/run.sh --e2e [ARGUMENT...]      only the system tests on separate machines
#
# The arguments go to cargo-nextest. Without it, the first two tiers use `cargo test`.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo="${CARGO:-cargo}"
PATH="$PATH:$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools/nextest/bin"
# A rare counterexample must not fail a change that has nothing to do with it. tests/repeat.sh tries new seeds.
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-${SKEIN_TEST_SEED:-1}}"

tier=--integration
if [[ "${1:-}" =~ ^--(unit|system|e2e)$ ]]; then tier="$1" && shift; fi
is_system() { [[ "$tier" =~ system|e2e ]]; }
if is_system && [ "$(id -u)" != 0 ]; then echo "The system tests need root." >&2; exit 1; fi

# Always the whole workspace, so that Cargo selects the features of `make build` and compiles nothing again.
targets=(--workspace ${CI:+--locked})
case "$tier" in
    --integration) targets+=(--test integration --test sim) ;;
    --e2e) targets+=(--test e2e) ;;
    *) targets+=(--tests) ;;
esac
if is_system || [ -n "${SKEIN_TEST_ALL:-}" ]; then targets+=(--features skein-tests/machines); fi
# Tests also start the binaries of other crates. Huge pages reduce the compiler's page faults.
MALLOC_CONF=thp:always "$cargo" build "${targets[@]}" --bins

# In CI, the log omits passing tests, because it may be truncated.
nextest=("$cargo" nextest run "${targets[@]}" --test-threads $((6 * $(nproc))) ${CI:+--status-level fail})
if is_system; then
    [ -n "${SKEIN_TEST_ALL:-}" ] || set -- "$@" -- --skip ::slow
    exec "${nextest[@]}" --profile system --run-ignored only "$@"
elif "$cargo" nextest --version &>/dev/null; then
    exec "${nextest[@]}" "$@"
else
    # Most tests wait for elections and timeouts.
    RUST_TEST_THREADS="${RUST_TEST_THREADS:-$((3 * $(nproc)))}" exec "$cargo" test "${targets[@]}" --no-fail-fast "$@"
fi
