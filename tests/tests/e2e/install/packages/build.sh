#!/usr/bin/env bash
# Builds the packages that lifecycle.sh installs, and writes their names and the manual's commands to OUTPUT/variables.
#
#   build.sh BINARIES OUTPUT
#
# All packages have the same binaries. tests/upgrade.sh goes from a release to this build.

set -euo pipefail
root="$(cd "$(dirname "${BASH_SOURCE[0]}")/../../../../.." && pwd)"
binaries="$1" output="$2"
export COMPRESSION=none

# page PATTERN: prints the manual's command that starts with PATTERN.
page() { grep -m 1 "^$1" "$root/docs/operate/upgrade.md" | sed "s/_amd64/_$(dpkg --print-architecture)/"; }
upgrade="$(page 'apt install \./skein_')"
downgrade="$(page 'apt install --allow-downgrades \./skein_')"
version() { sed -E 's/.*skein_([^_]+)_.*/\1/' <<<"$1"; }
VERSION="$(version "$downgrade")"
export VERSION
old="$("$root/packaging/build.sh" deb "$binaries" "$output")"
"$root/packaging/build.sh" dist "$binaries" "$output" >/dev/null

# The same files with a higher version.
new="$output/${upgrade##*/}"
dpkg-deb --raw-extract "$old" "$output/tree"
sed -i "s/^Version: .*/Version: $(version "$upgrade")/" "$output/tree/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$output/tree" "$new" >/dev/null

# An earlier package, whose settings bootstrapped a plaintext cluster.
sed -i 's/^Version: .*/Version: 0.0.1/' "$output/tree/DEBIAN/control"
cat >"$output/tree/etc/skein/master.toml" <<'END'
name = "m1"
data-dir = "/var/lib/skein/master"
initial-masters = "m1=127.0.0.1:7071"
END
printf '%s = "%s"\n' masters 127.0.0.1:7070 advertise-address 127.0.0.1 >"$output/tree/etc/skein/agent.toml"
dpkg-deb --root-owner-group -Znone --build "$output/tree" "$output/plain.deb" >/dev/null
rm -r "$output/tree"

old="${old##*/}"
declare -p VERSION old upgrade downgrade >"$output/variables"
