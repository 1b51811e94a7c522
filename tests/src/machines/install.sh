# shellcheck shell=bash disable=SC2154
# Runs on a test machine, whose address is in $address. Installs what the package installs, but links to the binaries
# instead of copying them, and sets the machine's name and address.

ln -sf /opt/skein/skein{,-master,-agent,-volumes,-storage} /usr/bin/
cp /opt/packaging/*.{service,socket,slice,timer,path} /usr/lib/systemd/system/
systemd-sysusers /opt/packaging/sysusers.conf
mkdir -p /etc/skein /etc/systemd/system/skein-.service.d
sed -e "s/^name = .*/name = \"$HOSTNAME\"/" -e "s/^#address = .*/address = \"$address\"/" \
    /opt/packaging/master.toml >/etc/skein/master.toml
sed "s/^advertise-address = .*/advertise-address = \"$address\"/" /opt/packaging/agent.toml >/etc/skein/agent.toml

# The only differences from the packaged units: logs survive a power loss, a test can set environment variables, and
# a process that a test kills stays down until the test starts it.
cat >/etc/systemd/system/skein-.service.d/test.conf <<'END'
[Service]
StandardOutput=append:/mnt/logs/%H.%N
Environment=RUST_BACKTRACE=1 NO_COLOR=1
EnvironmentFile=/etc/default/skein
EnvironmentFile=-/etc/default/%N
RestartPreventExitStatus=SIGKILL
END
# Its output is its response.
install -D -m 644 /dev/null /etc/systemd/system/skein-storage-check@.service.d/test.conf
sync -f /
