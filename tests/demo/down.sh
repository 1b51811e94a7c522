#!/usr/bin/env bash
# Stops the demo and removes its processes, its containers and .demo/. Touches nothing that the demo did not create.

set -euo pipefail
# shellcheck source=tests/demo/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

cd "$root"
[ -d "$home" ] || exit 0
if command -v docker >/dev/null; then agree_with_docker; fi
# Agents first, so that they do not restart the containers that are removed below.
for name in console "${agents[@]}" "$spare" "${masters[@]}"; do
    if is_alive "$name"; then echo "demo-down: ending $name"; fi
    end "$name" TERM
done
# The provider knows which agents of the pool are its own.
for node in "$home"/pool/burst/*/; do
    [ -d "$node" ] || continue
    SKEIN_ACTION=delete SKEIN_POOL=burst SKEIN_NODE="$(basename "$node")" examples/pools/local-pool "$home/pool" skein-agent
done
for name in "${agents[@]}" "$spare"; do
    # Agents that do not run as root add no addresses to the loopback interface.
    if [ "$(id -u)" = 0 ] && [ -x "$bin/skein-agent" ] && [ -d "$home/$name" ]; then "$bin/skein-agent" uninstall --data-dir "$home/$name" >/dev/null || true; fi
done
mapfile -t containers < <(demo_containers --all --quiet)
if [ "${#containers[@]}" -gt 0 ]; then
    echo "demo-down: removing ${#containers[@]} containers"
    docker rm --force "${containers[@]}" >/dev/null
fi
if [ -s "$home/cluster-id" ]; then
    docker volume ls --quiet --filter "label=io.skein.cluster=$(cat "$home/cluster-id")" | xargs --no-run-if-empty docker volume rm >/dev/null || true
fi
# Agents without root create a Docker network for each stack.
if [ -s "$home/cluster-id" ]; then docker network prune --force --filter "label=io.skein.cluster=$(cat "$home/cluster-id")" >/dev/null || true; fi
rm -rf "$home"
echo "demo-down: removed $home"
