#!/usr/bin/env bash
# The start of each script of copies.rs and updates.rs. A failed check does not end the script, so one run reports all failures.
set -Eeuo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
touch ~/failures

skein() { timeout 420 skein "$@" </dev/null; }
# has PATTERN TEXT
has() { echo "$2"; grep -qE -- "$1" <<<"$2" || { echo "expected: $1"; return 1; }; }
# prints PATTERN COMMAND..., fails PATTERN COMMAND...
prints() { local text; text="$("${@:2}" 2>&1)" || { echo "failed: ${*:2}: $text"; return 1; }; has "$1" "$text"; }
fails() {
    local text code=0
    text="$("${@:2}" 2>&1)" || code=$?
    has "$1" "$text" && has '^exit code 1$' "exit code $code"
}
lacks() { local text; text="$("${@:2}")" && ! grep -E -- "$1" <<<"$text"; }
eventually() {
    local deadline=$((SECONDS + ${patience:-90}))
    until "$@" >/tmp/output 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || { cat /tmp/output; return 1; }
        sleep 0.3
    done
}

diagnose() {
    local command
    for command in 'stack ls' 'instance ls' 'operation ls' 'volume tasks' 'volume ls' 'volume backups' \
        'image updates -o yaml' events; do
        # shellcheck disable=SC2086
        echo "\$ skein $command" && skein $command || true
    done
    skein operation inspect "$(skein operation ls -q | sed -n 1p)" || true
    docker ps -a && docker volume ls && df -h /var/lib/docker
}

# check FUNCTION: in the background, because `set -e` has no effect in a condition.
check() {
    echo "=== $1, after $SECONDS s"
    "$1" &
    wait $! || { echo "$1" >>~/failures && echo "=== $1 FAILED" && diagnose; }
}
finish() { echo "=== finished after $SECONDS s" && [ ! -s ~/failures ]; }

# project NAME: enters a new directory, whose Compose file is read from standard input.
project() { mkdir -p ~/"$1" && cd ~/"$1" && cat >compose.yaml; }
up() { skein compose up -d "$@"; }
back_up() { skein compose backup; }
# is_gone COPY
is_gone() {
    lacks "^$1\$" skein stack ls -q && lacks "^$1[_-]" docker volume ls -q && lacks "^$1[_-]" docker ps -a --format '{{.Names}}'
}
# passes PROJECT [RESULT], detects PROJECT PATTERN
passes() { prints "${2:-restored and checked}" skein backup drill "$1" && eventually is_gone "$1-drill"; }
detects() { fails "$2" skein backup drill "$1" && eventually is_gone "$1-drill"; }

