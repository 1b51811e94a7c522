#!/usr/bin/env bash
# Runs on a test machine: installs, upgrades and removes the RPM in /mnt. The machine runs Debian, so rpm cannot check
# the dependencies.

set -euxo pipefail
package=(/mnt/skein-*."$(uname -m)".rpm)
running_units() { systemctl list-units --state active --type service,socket --no-legend 'skein*'; }
started_at() { systemctl show --value --property ExecMainStartTimestampMonotonic "$1"; }
containers() { docker ps --quiet | xargs docker inspect --format '{{.Id}} {{.State.StartedAt}}'; }

rpm --install --nodeps "${package[@]}"
rpm --verify --nodeps skein
[ -z "$(running_units)" ]
skein init
"${0%/*}/stack.sh"

# A reinstallation runs the scriptlets as an upgrade does.
agent="$(started_at skein-agent)" before="$(containers; cat /etc/skein/*.toml)"
rpm --reinstall --nodeps "${package[@]}"
[ "$agent" -lt "$(started_at skein-master)" ]
[ "$(started_at skein-master)" -lt "$(started_at skein-agent)" ]
curl --fail --max-time 30 http://127.0.0.1/
[ "$(containers; cat /etc/skein/*.toml)" = "$before" ]

rpm --erase skein
[ -z "$(running_units)" ]
[[ "$(ip rule; nft list tables; docker network ls)" != *@(skein|10.248.)* ]]
[ -z "$(find /usr /etc/systemd -xdev -name '*skein*')" ]
ls /var/lib/skein/master/cluster.key /etc/skein/master.toml.rpmsave

# The scriptlet prints the commands that bring the machine back.
rpm --install --nodeps "${package[@]}" | grep '^  ' | sh -e
curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1/
