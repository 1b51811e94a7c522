#!/usr/bin/env bash
# Upgrades a cluster from each of these releases to this build and back, under load: make upgrade-test
#
#   tests/upgrade.sh RELEASE...     0.1 to 0.6; or a later commit, or a directory with its binaries
#
# Each commit is built once. SKEIN_EARLIER in the environment replaces the arguments.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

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

for release in ${SKEIN_EARLIER:-"$@"}; do
    # Clusters are routed and secured, except those of releases without routed networks.
    case "$release" in
        0.1) commit=88313af flags=(--host-ports --plaintext) ;;
        0.2) commit=29bc962a flags=(--host-ports --plaintext) ;;
        0.3) commit=7f2ac53c flags=() ;;
        0.4) commit=fe8d114e flags=() ;;
        0.5) commit=07932084 flags=() ;;
        0.6) commit=b2a53ec3 flags=() ;;
        *) commit="$release" flags=() ;;
    esac
    binaries="$release"
    if [ ! -d "$binaries" ]; then
        binaries="$target/upgrade/binaries-$commit"
        [ -x "$binaries/skein" ] || build "$commit" "$binaries"
    fi
    echo "upgrade from $release"
    "$target/debug/harness" upgrade "${flags[@]}" "$binaries"
    # The last release whose clusters all have host ports.
    [ "$release" != 0.2 ] || "$target/debug/harness" upgrade --switch-network "$binaries"
    # Earlier releases have no `skein compose`.
    [[ "$release" = 0.[123] ]] || "$target/debug/harness" upgrade --project "$binaries"
done
