//! The real [`Host`]: DRBD 8.4 on loop devices, with ext4 on top.
//!
//! Invariant: it changes only loop devices that it has bound to its own files, and a DRBD minor that the kernel has
//! confirmed to be in its own resource.

mod files;
mod loops;
mod procfs;
mod tools;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use skein_storage_protocol::{Attachment, Device, Disk, Link};

use self::files::{read_json, write_json};
use self::tools::Tools;
use crate::host::{Facts, Host, Step};
use crate::spec::{self, COPIES, RESOURCE_PREFIX, RUNTIME, Spec};

pub const DEFAULT_HANDLER: &str = "/sbin/drbdadm";
const HANDLER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";

/// The resynchronization keeps at most 1 MiB in flight, so that a commit never queues behind more than that. It slows
/// down to 4 MiB/s while the application uses the disk.
const DISK_OPTIONS: &str = "--fencing=resource-and-stonith --on-io-error=detach --c-plan-ahead=5 \
    --c-fill-target=1M --resync-rate=4M --c-min-rate=4M";
/// A silent peer is dropped after at most 1 + 3 seconds. The verification cannot use a CRC: all blocks that contain
/// their own CRC, as those of ext4 and of many databases do, have the same one.
const NET_OPTIONS: &str = "--protocol=C --ping-int=1 --ping-timeout=30 --connect-int=2 --verify-alg=md5";
/// DRBD starts no handler on a primary whose disk has failed. If that one loses its peer, its writes must also wait.
const RESOURCE_OPTIONS: &str = "--on-no-data-accessible=suspend-io";
/// DRBD never completes an empty flush that is in progress when it freezes, and its next handshake then deadlocks. So
/// the file system sends no flushes, and every write to the data file is synchronous instead.
const MOUNT_OPTIONS: &str = "errors=remount-ro,barrier=0";

/// Checks the module's version, and makes this binary its handler.
pub fn claim_module() -> io::Result<()> {
    let status = fs::read_to_string("/proc/drbd")
        .map_err(|error| io::Error::other(format!("cannot read /proc/drbd: {error}; run `modprobe drbd`")))?;
    procfs::check_version(&status)?;
    procfs::check_kernel(fs::read_to_string("/proc/sys/kernel/osrelease")?.trim())?;
    let (current, own) = (fs::read_to_string(HANDLER_PARAMETER)?, std::env::current_exe()?);
    if ![Path::new(DEFAULT_HANDLER), &own].contains(&Path::new(current.trim())) {
        return Err(io::Error::other(format!(
            "DRBD already has the handler {}; see {HANDLER_PARAMETER}",
            current.trim()
        )));
    }
    fs::write(HANDLER_PARAMETER, own.as_os_str().as_encoded_bytes())
}

pub struct LinuxHost {
    name: String,
    spec: Spec,
    tools: Tools,
}

impl LinuxHost {
    pub fn new(name: &str, spec: Spec) -> Self {
        Self { name: name.to_owned(), spec, tools: Tools::default() }
    }

    /// Waits until no other helper, and no command that one has left behind, works on this volume.
    pub fn lock(&mut self) -> io::Result<()> {
        fs::create_dir_all(spec::mount_point(&self.name))?;
        fs::create_dir_all(COPIES)?;
        self.tools.lock(&self.runtime("lock"))
    }

    fn runtime(&self, file: &str) -> PathBuf {
        [RUNTIME, &self.name, file].iter().collect()
    }

    /// Names cannot contain a dot, so a suffix that starts with one cannot collide with another volume.
    fn durable(&self, suffix: &str) -> String {
        format!("{COPIES}/{}{suffix}", self.name)
    }

    fn loop_device(&self, file: &str) -> io::Result<String> {
        let device = loops::find(&self.durable(file))?;
        device.ok_or_else(|| io::Error::other(format!("{} has no loop device", self.durable(file))))
    }

    fn is_mounted(&self) -> io::Result<bool> {
        Ok(procfs::is_mounted(&fs::read("/proc/self/mountinfo")?, &spec::mount_point(&self.name)))
    }

    fn device(&self) -> io::Result<Option<Device>> {
        let minor = self.spec.minor;
        let Some(device) = procfs::device(&fs::read_to_string("/proc/drbd")?, minor)? else {
            return Ok(None);
        };
        let is_on_own_file = || loops::is_held_by(&self.durable("/data"), &format!("drbd{minor}"));
        match read_json(&self.runtime("attachment"))? {
            Some(attachment) if device.disk == Disk::Diskless || is_on_own_file()? => {
                Ok(Some(Device { attachment, is_mounted: self.is_mounted()?, ..device }))
            }
            _ => Err(io::Error::other(format!(
                "/dev/drbd{minor} is not Skein's; give the volume another minor"
            ))),
        }
    }

    fn stage_data(&self, is_formatted: bool) -> io::Result<()> {
        let (directory, size) = (self.durable(".new"), self.spec.size_mib);
        files::recreate_directory(&directory)?;
        File::create(format!("{directory}/data"))?.set_len(size << 20)?;
        if is_formatted {
            // Lazy initialization would later zero blocks through the loop device, which punches holes.
            let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
            self.tools.run(&format!("mke2fs -q -F -t ext4 -b 4096 -E {options} {directory}/data"))?;
        }
        self.tools.run(&format!("fallocate -l {size}M {directory}/data"))
    }

    fn stage_metadata(&self, is_current: bool) -> io::Result<()> {
        // The bitmap has one bit per 4 KiB. The rest is a superblock and the activity log.
        let (file, size) = (self.durable(".new/metadata"), self.spec.size_mib / (32 << 10) + 2);
        self.tools.run(&format!("fallocate -l {size}M {file}"))?;
        let drbdmeta = format!("drbdmeta --force {} v08 {file} flex-external", self.spec.minor);
        self.tools.run(&format!("{drbdmeta} create-md"))?;
        if is_current {
            // A data generation, no history, and the flags "consistent" and "was up to date".
            self.tools.run(&format!("{drbdmeta} set-gi {:016X}:0:0:0:1:1", random()? & !1))?;
        }
        Ok(())
    }

    fn kill_writers(&self) -> io::Result<()> {
        // Without cgroup v2, a missing cgroup would not prove that there is no writer.
        fs::metadata("/sys/fs/cgroup/cgroup.controllers")?;
        for cgroup in self.spec.writers.iter().map(|path| Path::new("/sys/fs/cgroup").join(path)) {
            if let Err(error) = fs::write(cgroup.join("cgroup.kill"), "1")
                && cgroup.try_exists()?
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Runs a command that can block for as long as the device is frozen, until the mount table shows its effect.
    fn change_mount(&mut self, should_be_mounted: bool, command: &str) -> io::Result<()> {
        let target = spec::mount_point(&self.name);
        if self.is_mounted()? != should_be_mounted {
            self.tools.run_briefly(&format!("{command} {}", target.display()))?;
        }
        if self.is_mounted()? == should_be_mounted {
            Ok(())
        } else {
            Err(io::Error::other(format!("{command} is blocked")))
        }
    }

    fn drbdsetup(&self, arguments: &str) -> io::Result<()> {
        self.tools.run(&format!("drbdsetup-84 {arguments}"))
    }
}

impl Host for LinuxHost {
    fn inspect(&mut self) -> io::Result<Facts> {
        let device = self.device()?;
        let has_copy = device.is_some() || Path::new(&self.durable("")).try_exists()?;
        // An unreadable record must not keep a node from stepping down. It is stored again before any other action.
        let stored = read_json(Path::new(&self.durable(".record"))).unwrap_or_default();
        Ok(Facts { has_copy, device, stored })
    }

    fn connection(&mut self) -> io::Result<String> {
        Ok(procfs::connection(
            &fs::read_to_string("/proc/net/tcp")?,
            self.spec.address,
            self.spec.peer_address,
        ))
    }

    fn run(&mut self, step: &Step) -> io::Result<()> {
        let (minor, resource) = (self.spec.minor, format!("{RESOURCE_PREFIX}{}", self.name));
        let ends = format!("ipv4:{} ipv4:{}", self.spec.address, self.spec.peer_address);
        let backing_files = [self.durable("/data"), self.durable("/metadata")];
        match step {
            Step::Store(record) => files::write_sector(Path::new(&self.durable(".record")), record),
            Step::Publish(status) => write_json(&spec::status_file(&self.name), status),
            Step::StageData { is_formatted } => self.stage_data(*is_formatted),
            Step::StageMetadata { is_current } => self.stage_metadata(*is_current),
            Step::CommitCopy => files::commit_directory(&self.durable(".new"), &self.durable("")),
            Step::ReplaceMetadata => {
                files::recreate_directory(&self.durable(".new"))?;
                self.stage_metadata(false)?;
                files::commit_file(&self.durable(".new/metadata"), &self.durable("/metadata"))
            }
            Step::BindLoops => {
                // See `MOUNT_OPTIONS`. At every attachment, because a copy of the file does not have the attribute.
                self.tools.run(&format!("chattr +S {}", self.durable("/data")))?;
                backing_files.iter().try_for_each(|file| loops::bind(&self.tools, file))
            }
            Step::UnbindLoops => backing_files.iter().try_for_each(|file| loops::unbind(&self.tools, file)),
            Step::AddDevice => {
                self.drbdsetup(&format!("new-resource {resource} {RESOURCE_OPTIONS}"))?;
                // The kernel rejects this if the minor is in another resource.
                self.drbdsetup(&format!("new-minor {resource} {minor} 0"))
            }
            Step::RemoveDevice => self.drbdsetup(&format!("down {resource}")),
            Step::ApplyActivityLog => self.tools.run(&format!(
                "drbdmeta {minor} v08 {} flex-external apply-al",
                self.loop_device("/metadata")?
            )),
            Step::RenewAttachment => write_json(&self.runtime("attachment"), &Attachment(random()?)),
            Step::AttachDisk => {
                let (data, metadata) = (self.loop_device("/data")?, self.loop_device("/metadata")?);
                self.drbdsetup(&format!("attach {minor} {data} {metadata} flexible {DISK_OPTIONS}"))
            }
            Step::Connect { discards } => {
                let discard = if *discards { "--discard-my-data" } else { "" };
                self.drbdsetup(&format!("connect {resource} {ends} {NET_OPTIONS} {discard}"))
            }
            Step::Disconnect if self.device()?.is_none_or(|device| device.link == Link::StandAlone) => Ok(()),
            Step::Disconnect => self.drbdsetup(&format!("disconnect {ends} --force")),
            Step::Promote => self.drbdsetup(&format!("primary {minor}")),
            Step::Demote => self.drbdsetup(&format!("secondary {minor}")),
            Step::Mount => {
                self.change_mount(true, &format!("mount -t ext4 -o {MOUNT_OPTIONS} /dev/drbd{minor}"))
            }
            Step::Unmount => self.change_mount(false, "umount"),
            Step::UnmountLazily => self.change_mount(false, "umount -l"),
            Step::KillWriters => self.kill_writers(),
            Step::ResumeIo => self.drbdsetup(&format!("resume-io {minor}")),
            Step::Flush => File::open(self.durable("/data"))?.sync_data(),
            Step::StartVerification => self.drbdsetup(&format!("verify {minor} --start=0")),
        }
    }
}

fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_ne_bytes(bytes))
}
