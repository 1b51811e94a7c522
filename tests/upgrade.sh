#!/usr/bin/env bash
# Upgrades a cluster from the last release to this build and back, under load: make upgrade-test
#
#   tests/upgrade.sh [EARLIER]     a later commit, or a directory with its binaries, instead of the release
#
# Each commit is built once. SKEIN_EARLIER in the environment replaces the argument. SKEIN_SCENARIOS
# selects some of these: packages processes project switch-network.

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
        "${CARGO:-cargo}" build --quiet --locked -p skein-master -p skein-agent -p skein-cli \
        -p skein-volumes -p skein-storage --bins)
    cp "$cache"/debug/skein{,-master,-agent,-volumes,-storage} "$source/binaries/"
    rm -rf "$2" && mv "$source/binaries" "$2"
    rm -rf "$source"
}

# package DIRECTORY: builds old.deb with the earlier commit's own scripts, and new.deb with today's.
package() {
    local program version
    export COMPRESSION=none
    rm -rf "$1" && mkdir -p "$1"/{source,binaries}
    git archive "$commit" | tar -C "$1/source" -x
    for program in skein{,-master,-agent,-volumes,-storage}; do
        if [ -x "$binaries/$program" ]; then
            ln -s "$(realpath "$binaries/$program")" "$1/binaries/"
        else
            echo "$binaries has no $program, so old.deb gets this build's"
            ln -s "$target/debug/$program" "$1/binaries/"
        fi
    done
    version="$("$binaries/skein" --version | cut -d ' ' -f 2)"
    mv "$(VERSION="$version" "$1/source/packaging/build.sh" deb "$1/binaries" "$1")" "$1/old.deb"
    mv "$(packaging/build.sh deb "$target/debug" "$1")" "$1/new.deb"
    rm -rf "$1"/{source,binaries}
}

binaries="$earlier" commit="$release"
if [ ! -d "$binaries" ]; then
    binaries="$target/upgrade/binaries-$earlier" commit="$earlier"
    [ -x "$binaries/skein" ] || build "$earlier" "$binaries"
fi
echo "upgrade from $earlier"
for scenario in ${SKEIN_SCENARIOS:-packages processes project switch-network}; do
    case "$scenario" in
        packages) package "$target/upgrade/packages"; options=(--packages "$target/upgrade/packages") ;;
        processes) options=() ;;
        *) options=("--$scenario") ;;
    esac
    "$target/debug/harness" upgrade "${options[@]}" "$binaries"
done
