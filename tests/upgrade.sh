#!/usr/bin/env bash
# Upgrades a cluster from the last release to this build and back, under load: make upgrade-test
#
#   tests/upgrade.sh [EARLIER]     a later commit, or a directory with its binaries, instead of the release
#
# Each commit is built once. SKEIN_EARLIER in the environment replaces the argument.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
release=08e40099 # 0.7
earlier="${SKEIN_EARLIER:-${1:-$release}}"

# build COMMIT DIRECTORY: the directory exists only once it is complete.
build() {
    local source="$2.source" cache="$target/upgrade/cache"
    echo "building the release $1"
    rm -rf "$source" && mkdir -p "$source"/binaries
    # With the current time, so that Cargo does not reuse cached crates of another release.
    git archive "$1" | tar -C "$source" --touch -x
    (cd "$source" && CARGO_TARGET_DIR="$cache" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        "${CARGO:-cargo}" build --quiet --locked -p skein-master -p skein-agent -p skein-cli --bins)
    cp "$cache"/debug/skein{,-master,-agent} "$source/binaries/"
    rm -rf "$2" && mv "$source/binaries" "$2"
    rm -rf "$source"
}

binaries="$earlier"
if [ ! -d "$binaries" ]; then
    binaries="$target/upgrade/binaries-$earlier"
    [ -x "$binaries/skein" ] || build "$earlier" "$binaries"
fi
echo "upgrade from $earlier"
"$target/debug/harness" upgrade "$binaries"
"$target/debug/harness" upgrade --project "$binaries"
"$target/debug/harness" upgrade --switch-network "$binaries"
