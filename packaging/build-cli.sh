#!/usr/bin/env bash
# Builds a tarball of only the CLI, and prints its path. It must also work with the Bash 3 and BSD tools of macOS.
#
#   packaging/build-cli.sh BINARY_DIR OUTPUT_DIR

set -euo pipefail
[ $# = 2 ] || { echo "usage: $0 BINARY_DIR OUTPUT_DIR" >&2; exit 64; }
root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
name="skein-cli-${VERSION:-$("$root/packaging/version.sh")}-$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m)"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
umask 022

mkdir -p "$work/$name"/{man1,proto/skein/v1} "$2"
install -m 755 "$1/skein" "$work/$name/"
install -m 644 "$root"/LICENSE-* "$root/docs/reference/compose.schema.json" "$work/$name/"
install -m 644 "$root"/proto/skein/v1/*.proto "$work/$name/proto/skein/v1/"
"$1/skein" manual "$work/$name/man1"
"$root/packaging/licenses.sh" texts skein-cli >"$work/$name/libraries.txt"
if tar --version | grep GNU >/dev/null; then owner=(--owner=0 --group=0); else owner=(--uid 0 --gid 0); fi
COPYFILE_DISABLE=1 tar -czf "$2/$name.tar.gz" "${owner[@]}" --numeric-owner -C "$work" "$name"
echo "$2/$name.tar.gz"
