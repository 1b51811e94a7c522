//! A virtual machine with Debian 13 and its own kernel, on the switch of the test's machines.
//!
//! qemu emulates its processor, so it does not need KVM and is slow. `guest.sh` builds its disk, which never changes.

use std::{path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, Command},
    time::timeout,
};

use super::{MachineSet, switch::ip};
use crate::{tools, wait};

const SHELL: &str = "10.0.0.9:23";
const LIMIT: Duration = Duration::from_mins(10);

/// Dropping it cuts the power.
#[derive(Debug)]
pub struct Guest {
    _qemu: Child,
}

impl Guest {
    /// Boots the guest, and unpacks a tar archive into its `/root`.
    pub async fn boot(machines: &MachineSet, archive: &Path) -> Result<Self> {
        ip("tuntap add guest mode tap")?;
        ip(&format!("link set guest master {} up", machines.0.bridge()))?;
        let mut qemu = Command::new("setpriv");
        qemu.args(
            "--pdeathsig KILL qemu-system-x86_64 -m 1536 -nodefaults -display none -snapshot".split(' '),
        )
        .args("-kernel vmlinuz -initrd initrd.img -drive file=disk,format=raw,if=virtio".split(' '))
        .args(["-drive", &format!("file={},format=raw,if=virtio", archive.display())])
        .args([
            "-append",
            "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 no_timer_check mitigations=off",
        ])
        .args(["-nic", "tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci"])
        .args(["-serial", &format!("file:{}/guest", machines.0.logs().display())]);
        qemu.current_dir(tools::unpacked("debian-13", "guest")?).stdin(Stdio::null()).kill_on_drop(true);
        let guest = Self { _qemu: qemu.spawn().context("start qemu")? };
        let connect = async || TcpStream::connect(SHELL).await.map_err(|error| error.to_string());
        wait::until("the guest boots", LIMIT, connect).await?;
        guest.run("tar -xf /dev/vdb").await?;
        Ok(guest)
    }

    /// Runs a shell script as root, and returns both of its outputs. The script stops at the first failing command.
    pub async fn run(&self, script: &str) -> Result<String> {
        let (mut shell, mut output) = (TcpStream::connect(SHELL).await?, String::new());
        shell.write_all(format!("(set -e; cd\n{script}\n) </dev/null 2>&1; echo exit $?").as_bytes()).await?;
        shell.shutdown().await?;
        timeout(LIMIT, shell.read_to_string(&mut output))
            .await
            .with_context(|| format!("on the guest: {script}"))??;
        output
            .strip_suffix("exit 0\n")
            .map(str::to_owned)
            .with_context(|| format!("on the guest: {script}\n{output}"))
    }
}
