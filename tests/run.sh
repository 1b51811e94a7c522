#!/usr/bin/env bash
# Runs one tier of the tests. `make test`, `make test-system` and `make test-all` call this script.
#
#   tests/run.sh [ARGUMENT...]            the tests that need only Rust
#   tests/run.sh --system [ARGUMENT...]   the others, which are marked as ignored; needs root and tests/setup.sh
#   tests/run.sh --e2e [ARGUMENT...]      only the system tests on separate machines
#
# The arguments go to cargo-nextest. Without it, the first tier uses `cargo test`.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo="${CARGO:-cargo}"
PATH="$PATH:$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools/nextest/bin"

# Always the whole workspace, so that Cargo selects the features of `make build` and compiles nothing again.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
targets=(--workspace --bins --tests)
[ "${1:-}" != --e2e ] || targets=(--workspace --test e2e)
[[ ! "${1:-}" =~ ^--(system|e2e)$ && -z "${SKEIN_TEST_ALL:-}" ]] || targets+=(--features skein-tests/machines)
# In CI, the log omits passing tests, because it may be truncated.
nextest=("$cargo" nextest run "${targets[@]}" --test-threads $((6 * $(nproc))) ${CI:+--locked --status-level fail})

case "${1:-}" in
--system | --e2e)
    shift
    [ "$(id -u)" = 0 ] || { echo "The system tests need root." >&2; exit 1; }
    [ -n "${SKEIN_TEST_ALL:-}" ] || set -- "$@" -- --skip ::slow
    exec "${nextest[@]}" --profile system --run-ignored only "$@"
    ;;
*)
    if "$cargo" nextest --version &>/dev/null; then exec "${nextest[@]}" "$@"; fi
    exec "$cargo" test "${targets[@]}" --no-fail-fast ${CI:+--locked} "$@"
    ;;
esac
