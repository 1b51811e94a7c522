#!/usr/bin/env bash
# Checks the release in a directory, and that unsuitable binaries cannot become one.

set -euxo pipefail
packaging="$(cd "${0%/*}/../../../../../packaging" && pwd)"
cd "$1"
deb=(skein_*_"$(dpkg --print-architecture)".deb) rpm=(skein-*."$(uname -m)".rpm)
tarball=(skein-[0-9]*-"$(uname -m)".tar.gz) list=(skein-*-"$(uname -m)".dependencies.tsv)

sha256sum --check --strict SHA256SUMS
for file in "${deb[@]}" "${rpm[@]}" "${tarball[@]}" "${list[@]}" compose.schema.json; do grep -F "  $file" SHA256SUMS; done

[ "$(dpkg-deb --contents "${deb[@]}" | cut -d ' ' -f 2 | sort -u)" = root/root ]
[ "$(rpm -qp --queryformat '[%{FILEUSERNAME}/%{FILEGROUPNAME}\n]' "${rpm[@]}" | sort -u)" = root/root ]
mkdir tree
[ "$(tar -C tree --strip-components 1 -xvvzf "${tarball[@]}" | cut -d ' ' -f 2 | sort -u)" = 0/0 ]

glibc="$(objdump --dynamic-syms tree/bin/* | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)"
dpkg --compare-versions "$glibc" le "${MAX_GLIBC:-2.34}"
dpkg-deb --field "${deb[@]}" Depends | grep -F "libc6 (>= $glibc)"
rpm -qp --requires "${rpm[@]}" | grep -Fx "glibc >= $glibc"

# A library from the registry, a vendored one and one of the console, but none that only tests use.
for name in tokio h2 svelte; do
    grep -P "\t$name\t[0-9.]+\tMIT$" "${list[@]}"
    zgrep -E "^(===|##) $name " tree/share/doc/skein/libraries.gz
done
if grep -w proptest "${list[@]}"; then exit 1; fi

tar -xzf "$("$packaging/build-cli.sh" tree/bin cli)" -C cli
cli/skein-cli-*/skein --version
for protos in tree/share/skein/proto cli/skein-cli-*/proto; do diff -r "$packaging/../proto/skein" "$protos/skein"; done

[[ "$(MAX_GLIBC=2.17 "$packaging/build.sh" all tree/bin rejected 2>&1)" = *"error: "*"require glibc $glibc"* ]]
cc -static -x c -o tree/bin/skein-agent - <<<'int main(void) { return 0; }'
[[ "$("$packaging/build.sh" dist tree/bin rejected 2>&1)" = *"skein-agent is not linked dynamically"* ]]
rmdir rejected

# A missing tool is reported before the compilation.
mkdir tools
ln -s "$(command -v bash)" "$(command -v dirname)" "$(command -v make)" tools/
for kind in deb rpm dist; do
    [[ "$(PATH="$PWD/tools" make -C "$packaging/.." "$kind" CARGO=false 2>&1)" = *"jq is missing"* ]]
done
