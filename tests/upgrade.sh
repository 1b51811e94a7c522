#!/usr/bin/env bash
# Upgrades a cluster from the last release to this build and back, under load: make upgrade-test
#
# Builds the last release in a git worktree, once. `make upgrade-test` builds this one. Needs a Docker
# daemon (tests/setup.sh).
#
# Read from the environment:
#   SKEIN_EARLIER            folder with the programs of the earlier version, which is then not built
#   CARGO_TARGET_DIR         where everything is compiled (target)

set -euo pipefail
# The last release.
release=88313af

root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
cd "$root"
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
earlier="${SKEIN_EARLIER:-}"

if [ -z "$earlier" ]; then
    source="$target/upgrade/$release"
    # `--force`: the folder may have been deleted, and git still remember it.
    [ -e "$source" ] || git worktree add --quiet --force --detach "$source" "$release"
    (
        cd "$source"
        CARGO_TARGET_DIR="$target/upgrade/target" \
            "${CARGO:-cargo}" build --quiet --locked -p skein-master -p skein-agent --bins
    )
    earlier="$target/upgrade/target/debug"
fi
exec "$target/debug/harness" upgrade "$earlier"
