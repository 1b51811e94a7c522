//! A laptop with this build's CLI, and servers with Debian's `sshd` to which it can log in as root.

use std::fs;

use anyhow::Result;

use super::{Machine, MachineSet};
use crate::tools;

const LAPTOP: &str = r"
ln -sf /opt/skein/skein /usr/local/bin/
command -v ssh || dpkg --install /mnt/sshd/*.deb
mkdir -p .ssh; mount -t tmpfs -o mode=700 tmpfs .ssh
ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
cp .ssh/id_ed25519.pub /mnt/
echo 'StrictHostKeyChecking accept-new' >.ssh/config
printf 'Host %s\nHostName 10.0.0.%s\n' a 1 b 2 c 3 >>.ssh/config";
/// Test machines reach no mirror. With only one host key, the package does not generate a slow RSA key.
pub const SERVER: &str = "
rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/* /var/lib/apt/lists/*
mkdir -p /etc/ssh; printf '%s\n' 'HostKey /etc/ssh/ssh_host_ed25519_key' 'UsePAM yes' >/etc/ssh/sshd_config
DEBIAN_FRONTEND=noninteractive dpkg --install /mnt/sshd/*.deb
install -D -m 600 /mnt/id_ed25519.pub .ssh/authorized_keys
systemctl start ssh docker";

/// Copies what `tests/setup.sh STEP` has downloaded to `/mnt/STEP` on all machines.
pub fn share_packages(machines: &MachineSet, step: &str) -> Result<()> {
    let packages = machines.shared().join(step);
    fs::create_dir(&packages)?;
    for file in tools::unpacked(step, step)?.read_dir()? {
        let file = file?;
        if file.file_type()?.is_file() {
            fs::copy(file.path(), packages.join(file.file_name()))?;
        }
    }
    Ok(())
}

/// Returns the laptop, and the servers `a`, `b` and `c`, which have only Docker and `sshd`.
pub async fn laptop_and_servers(machines: &MachineSet) -> Result<(Machine, [Machine; 3])> {
    share_packages(machines, "sshd")?;
    let laptop = machines.add_without_skein("laptop", 9).await?;
    laptop.run(LAPTOP).await?;
    let add = |name, number| empty_server(machines, name, number);
    Ok((laptop, tokio::try_join!(add("a", 1), add("b", 2), add("c", 3))?.into()))
}

/// A further server, which accepts the laptop of [`laptop_and_servers`].
pub async fn empty_server(machines: &MachineSet, name: &str, number: u8) -> Result<Machine> {
    let machine = machines.add_without_skein(name, number).await?;
    machine.run(SERVER).await.map(|_| machine)
}
