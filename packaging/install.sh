#!/bin/sh
# Installs or upgrades Skein from the folder of this script. Needs no network.
#
#   ./install.sh              install or upgrade; services that run are restarted
#   ./install.sh --uninstall  remove the programs; settings and data stay
#
# Read from the environment:
#   PREFIX   where the programs go    (/usr/local)
#   DESTDIR  folder that stands for / (empty; services are then left alone)

set -eu
umask 022
here="$(cd "$(dirname "$0")" && pwd)"
prefix="${PREFIX:-/usr/local}"
root="${DESTDIR:-}"
programs="skein skein-master skein-agent skein-volumes skein-storage"
units="skein-master.service skein-network.service skein-agent.service"

die() { echo "install.sh: $*" >&2; exit 1; }

has_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ]; }

[ -n "$root" ] || [ "$(id -u)" = 0 ] || die "run it as root, or with DESTDIR=DIR"

if [ "${1:-}" = --uninstall ]; then
    if has_systemd; then systemctl stop skein-agent.service 2>/dev/null || true; fi
    # Docker needs the network driver for this.
    if [ -z "$root" ] && [ -d /var/lib/skein/agent ] && [ -x "$prefix/bin/skein-agent" ]; then
        "$prefix/bin/skein-agent" uninstall || true
    fi
    if has_systemd; then
        # shellcheck disable=SC2086
        systemctl disable --now skein-network.socket $units 2>/dev/null || true
    fi
    (cd "$here" && find bin lib share -type f) | while read -r file; do rm -f "$root$prefix/$file"; done
    rm -rf "$root$prefix/share/doc/skein" "$root$prefix/share/skein/proto"
    rm -f "$root/etc/needrestart/conf.d/skein.conf"
    rmdir "$root$prefix/share/skein/providers" "$root$prefix/share/skein" 2>/dev/null || true
    if has_systemd; then systemctl daemon-reload; fi
    echo "Skein is removed. Settings are still in /etc/skein, data in /var/lib/skein."
    exit 0
fi
[ $# = 0 ] || die "unknown argument $1"

# Every file gets a new owner and mode, because an ordinary user may have unpacked the tarball.
group="$(id -g)"

# Keeps a working installation if the new binaries cannot run. The tarball's own directory may be mounted noexec.
trap 'for program in $programs; do rm -f "$root$prefix/bin/$program.new"; done' EXIT
for program in $programs; do
    install -D -g "$group" -m 755 "$here/bin/$program" "$root$prefix/bin/$program.new"
    [ -n "$root" ] || "$prefix/bin/$program.new" --version >/dev/null \
        || die "$program does not run on this machine, so nothing was installed
next: use a tarball for $(uname -m), on a system with glibc 2.34 or later"
done
for program in $programs; do mv -f "$root$prefix/bin/$program.new" "$root$prefix/bin/$program"; done

(cd "$here" && find lib share -type d) | while read -r folder; do
    find "$here/$folder" -maxdepth 1 -type f \( \
        -perm -100 -exec install -D -g "$group" -m 755 -t "$root$prefix/$folder" {} + \
        -o -exec install -D -g "$group" -m 644 -t "$root$prefix/$folder" {} + \)
done
for unit in $units skein-probe@.service skein-storage.service skein-storage-check@.service; do
    sed -i "s|/usr/bin/|$prefix/bin/|; s|/usr/share/|$prefix/share/|" "$root$prefix/lib/systemd/system/$unit"
done
for file in master.toml agent.toml; do
    # Changed settings are the administrator's.
    [ -e "$root/etc/skein/$file" ] || install -D -g "$group" -m 644 "$here/settings/$file" "$root/etc/skein/$file"
done
if [ -d "$root/etc/needrestart" ] && [ ! -e "$root/etc/needrestart/conf.d/skein.conf" ]; then
    install -D -g "$group" -m 644 "$here/settings/needrestart.conf" "$root/etc/needrestart/conf.d/skein.conf"
fi

if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers ${root:+--root="$root"} "$here/lib/sysusers.d/skein.conf"
fi
if has_systemd; then
    systemctl daemon-reload
    for unit in $units skein-storage.service; do systemctl try-restart "$unit"; done
fi
echo "Installed: $programs in $prefix/bin, settings in /etc/skein."
is_member=
for role in master agent; do
    [ -e "$root/var/lib/skein/$role/identity" ] || continue
    is_member=yes
    if has_systemd && ! systemctl --quiet is-active "skein-$role"; then
        echo "skein-$role has data, but is stopped. To resume, run as root: systemctl enable --now skein-$role"
    fi
done
[ -z "$is_member" ] || exit 0
# On RHEL and its derivatives, sudo does not search /usr/local/bin.
echo "To create a cluster, run as root: $prefix/bin/skein init"
echo "To join one, run the 'skein join' command that 'skein init' or 'skein cluster join-token' prints."
