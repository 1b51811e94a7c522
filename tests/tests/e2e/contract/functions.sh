# shellcheck shell=bash
# Read before each step of a recording. Every step has a new shell, which exits at the first failure.

set -o pipefail
mkdir -p /srv/shop
cd /srv/shop || exit

# silent COMMAND...: for a command that prints a table or a message, which may change.
silent() { "$@" >&2; }

# await COMMAND...: polls for a state that the cluster reaches on its own. The step's timeout detects a hang.
await() { until "$@" &>/dev/null; do sleep 0.2; done; }

# shows FILTER COMMAND...: succeeds if the jq filter is true for the command's JSON.
shows() { "${@:2}" -o json | jq --exit-status --null-input "input | $1"; }

# json [FILTER]: jq, with the definitions of masks.jq. Masks the values that differ in every cluster.
json() { jq -L /opt/contract "include \"masks\"; ${1:-.} | mask_generated"; }

terminal() { python3 /opt/contract/terminal.py "$@"; }
interface() { python3 /opt/contract/interface.py "$@"; }

# The test machine's BusyBox, under a name whose registry lookup fails immediately and stays on the machine.
tag_image() { docker tag box:1 localhost/box:1; }
