# Stores the package on standard input in a temporary directory. Arguments: the package's kind, and its size in bytes.

work=$(mktemp -d /var/tmp/skein.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >"skein.$1"
# A lost connection looks like the end of the input.
[ "$(wc -c <"skein.$1")" = "$2" ]
