# Installs the package on standard input. Arguments: its kind, and its size in bytes.

work=$(mktemp -d /var/tmp/skein.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >"skein.$1"
# A lost connection looks like the end of the input.
[ "$(wc -c <"skein.$1")" = "$2" ]

# The output goes to a file, so that a lost connection does not kill the package manager.
case "$1" in
deb)
    export DEBIAN_FRONTEND=noninteractive
    # A new machine has no package lists, and a power loss leaves dpkg unfinished. Only the last result counts.
    apt-get update
    dpkg --configure --pending
    apt-get install --yes --reinstall --no-remove --install-recommends \
        -o DPkg::Lock::Timeout=600 -o DPkg::Options::=--force-confold ./skein.deb
    ;;
rpm) dnf install --assumeyes ./skein.rpm ;;
tar.gz) tar -xzf skein.tar.gz && sh skein-*/install.sh ;;
esac >log 2>&1 || {
    tail -n 20 log >&2
    exit 1
}
