#!/usr/bin/env bash
# Runs in the Debian 13 guest: installs the tarball in the current directory, and leaves a stack running.

set -euxo pipefail
trap 'journalctl --unit "skein-*" --output short-precise --lines 100 --no-pager' ERR

# An ordinary user with a private umask unpacks it, and sudo keeps that umask.
(
    umask 077
    cat skein-*.tar.gz | setpriv --reuid nobody --regid nogroup --clear-groups tar -C /var/tmp -xz
    /var/tmp/skein-*/install.sh
)
[ -z "$(find /usr/local /etc/skein -path '*skein*' \( ! -user root -o ! -group root -o -perm /022 -o ! -perm -004 \))" ]

# A binary that cannot run does not replace the installed one.
truncate --size 64 /var/tmp/skein-*/bin/skein-agent
[[ "$(/var/tmp/skein-*/install.sh 2>&1)" = *"skein-agent does not run on this machine"* ]]
rm -r /var/tmp/skein-*

skein init --timeout 5m
"${0%/*}/stack.sh"

# Without `files` and `dns`, only the guest's own NSS modules can resolve a name.
eval "$(skein user add anna --role admin | grep -o 'skein login .*' | sed 's/10\.0\.0\.9/guest/')"
# systemd-resolved answers from this file.
echo "10.0.0.9 guest" >>/etc/hosts
for module in myhostname resolve; do
    sed -i "s/^hosts:.*/hosts: $module/" /etc/nsswitch.conf
    getent ahosts guest
    skein --master guest node ls | grep ready
    [[ "$(skein --master missing.invalid --timeout 10s node ls 2>&1)" = *missing.invalid* ]]
done
