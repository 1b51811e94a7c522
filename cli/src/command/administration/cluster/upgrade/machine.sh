# The functions that skein cluster upgrade calls on a machine. They must work with the previous release. Their
# arguments are the master's socket, its key file, and the names of the machine's units.

# Identifies the binaries in the current directory, because different builds can have the same version.
digest() { sums=$(sha256sum skein skein-master skein-agent skein-volumes skein-storage) && echo "$sums" | sha256sum; }

# Its only argument is the kind of the package that receive.sh has stored.
describe_package() {
    case "$1" in
    deb) dpkg-deb --extract skein.deb . && dpkg-deb --show --showformat '${Version} ${Architecture}' skein.deb ;;
    rpm) rpm2archive - <skein.rpm | tar -xz && rpm -qp --queryformat '%{VERSION} %{ARCH}' skein.rpm ;;
    tar.gz) tar -xzf skein.tar.gz && echo skein-* | sed -E 's/^skein-(.*)-linux-/\1 /' && mv skein-* usr ;;
    esac >facts || exit 1
    facts=$(cat facts) build=$(cd usr/bin && digest)
    printf '{"version":"%s","platform":"%s for %s","build":"%s"}' "${facts% *}" "$1" "${facts#* }" "$build"
}

describe_machine() {
    flock --wait 900 /etc/skein true
    cd -P "$(dirname "$(command -v skein-master)")"
    build=$(digest) platform="tar.gz for $(uname -m)" cluster= runs=false
    if dpkg-query --search "$PWD/skein-master" >/dev/null 2>&1; then
        platform="deb for $(dpkg-query --show --showformat '${Architecture}' skein)"
        dpkg-query --status skein | grep -q '^Status:.* ok installed' || build=
    elif rpm --quiet -qf "$PWD/skein-master" 2>/dev/null; then
        platform="rpm for $(rpm -q --queryformat '%{ARCH}\n' skein | head -n 1)"
    fi
    for unit in skein-master skein-agent; do
        pid=$(systemctl show --value --property MainPID $unit)
        [ "$pid" = 0 ] || [ "/proc/$pid/exe" -ef $unit ] || build=
    done
    if systemctl is-active --quiet skein-master; then
        runs=true
        cluster=$(skein --master "$1" --timeout 5s cluster status -o json 2>/dev/null | sed -n 's/.*"clusterId": *"\([^"]*\)".*/\1/p')
    fi
    data=$(sed -n "s/^ *data-dir *= *[\"']\([^\"']*\).*/\1/p" /etc/skein/agent.toml)
    node=$(sed -n 's/^node //p' "/${data:-var/lib/skein/agent}/identity" 2>/dev/null || true)
    printf '{"platform":"%s","build":"%s","cluster":"%s","node":"%s","master_runs":%s}' "$platform" "$build" "$cluster" "$node" $runs
}

locked_key() { ! grep -qs 'BEGIN LOCKED' "$2" || cat "$2"; }

agent_status() { ! systemctl is-active --quiet skein-agent || systemctl show --value --property StatusText skein-agent; }

# A package restarts only the units that run, and ignores failures. Reads the unlock key, if any.
start_units() {
    key=$(cat) socket=$1
    shift 2
    for unit; do
        timeout 360 systemctl start "$unit" || { journalctl --no-pager --lines 15 --unit "$unit" >&2 && exit 1; }
    done
    # This fails if the master is not waiting for the key.
    [ -z "$key" ] || echo "$key" | skein --master "$socket" cluster unlock >/dev/null 2>&1 || true
}
