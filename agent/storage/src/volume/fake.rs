//! A machine and masters in memory. The machine panics on any step that would damage a real one.

use std::cell::RefCell;
use std::io;

use skein_storage_protocol::{Attachment, Command, Device, Disk, Layout, Link, PeerStatus, Record, View};

use crate::arbiter::{Arbiter, Request, Response};
use crate::host::{Facts, Host, Step};

pub const NODE: &str = "a";
pub const PEER_ATTACHMENT: Attachment = Attachment(100);

#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub facts: Facts,
    /// Whether the staged data is formatted, and whether it has metadata.
    pub staged: Option<(bool, bool)>,
    pub is_formatted: bool,
    /// The peer refuses the copy's metadata.
    pub is_unrelated: bool,
    pub has_loops: bool,
    pub has_minor: bool,
    pub is_log_applied: bool,
    /// The last attachment that was generated, and the last one that was attached.
    pub attachments: (u64, u64),
    pub has_writers: bool,
    pub is_flushed: bool,
    pub is_disk_broken: bool,
    pub connections: u32,
    pub verifications: u32,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub struct World {
    pub machine: Machine,
    pub view: View<String>,
    /// `None` = the masters do not know the device.
    pub layout: Option<Layout>,
    pub has_quorum: bool,
    /// The number of steps and calls that take effect before the helper crashes.
    pub fuel: usize,
}

impl World {
    pub fn new(primary: &str, standby: &str) -> Self {
        let record = Record::new(primary.to_owned(), standby.to_owned());
        let view = View { record, peer: PeerStatus::Attached(PEER_ATTACHMENT), wants_handover: false };
        let address = "192.0.2.1:61000".parse().unwrap();
        let layout = Some(Layout { size_mib: 0, address, peer_address: address, is_obsolete: false });
        Self { machine: Machine::default(), view, layout, has_quorum: true, fuel: usize::MAX }
    }

    pub fn device(&mut self) -> &mut Device {
        self.machine.facts.device.as_mut().expect("a device")
    }

    /// Lets a cooperative peer finish whatever the link is waiting for.
    pub fn advance_link(&mut self) {
        let link = self.machine.facts.device.map(|device| device.link);
        if link == Some(Link::Connecting) && self.machine.is_unrelated {
            self.device().link = Link::StandAlone;
        } else if matches!(link, Some(Link::Connecting | Link::Verifying)) {
            self.machine.connections += u32::from(self.device().link == Link::Connecting);
            let device = self.device();
            (device.link, device.disk, device.peer_disk) = (Link::Connected, Disk::UpToDate, Disk::UpToDate);
        }
    }

    pub fn power_cycle(&mut self) {
        let old = std::mem::take(&mut self.machine);
        let Machine { staged, is_formatted, is_unrelated, attachments, .. } = old;
        let facts = Facts { device: None, ..old.facts };
        self.machine =
            Machine { facts, staged, is_formatted, is_unrelated, attachments, ..Machine::default() };
    }

    fn burn_fuel(&mut self) -> io::Result<()> {
        self.fuel = self.fuel.checked_sub(1).ok_or_else(|| io::Error::other("crashed"))?;
        Ok(())
    }

    fn change_files(&mut self, step: &Step) {
        let machine = &mut self.machine;
        match step {
            Step::Store(record) => machine.facts.stored = Some(record.clone()),
            Step::StageData { is_formatted } => machine.staged = Some((*is_formatted, false)),
            Step::StageMetadata { is_current } => {
                assert_eq!(machine.staged.replace((*is_current, true)), Some((*is_current, false)));
            }
            Step::CommitCopy => {
                let (is_formatted, has_metadata) = machine.staged.take().expect("staged files");
                assert!(has_metadata && !machine.facts.has_copy);
                (machine.facts.has_copy, machine.is_formatted) = (true, is_formatted);
            }
            Step::ReplaceMetadata => {
                assert!(!machine.has_loops);
                (machine.is_formatted, machine.is_unrelated) = (false, false);
            }
            Step::BindLoops => machine.has_loops = machine.facts.has_copy,
            Step::UnbindLoops => machine.has_loops = machine.facts.device.is_some(),
            Step::AddDevice => machine.has_minor = true,
            Step::RemoveDevice => {
                assert!(
                    machine
                        .facts
                        .device
                        .take()
                        .is_none_or(|old| old.link == Link::StandAlone && !old.is_promoted)
                );
                (machine.has_minor, machine.is_log_applied) = (false, false);
            }
            Step::ApplyActivityLog => machine.is_log_applied = machine.has_loops,
            Step::RenewAttachment => machine.attachments.0 += 1,
            Step::AttachDisk => {
                assert!(machine.has_loops && machine.has_minor && machine.is_log_applied);
                assert!(machine.attachments.0 > machine.attachments.1, "an attachment was reused");
                machine.attachments.1 = machine.attachments.0;
                machine.facts.device = Some(Device {
                    attachment: Attachment(machine.attachments.0),
                    is_promoted: false,
                    is_peer_promoted: false,
                    link: Link::StandAlone,
                    disk: if machine.is_formatted { Disk::Consistent } else { Disk::Behind },
                    peer_disk: Disk::Unknown,
                    is_frozen: false,
                    has_differences: false,
                    is_mounted: false,
                });
            }
            Step::KillWriters => machine.has_writers = false,
            Step::Flush => machine.is_flushed = true,
            Step::Grow => machine.facts.size_mib = self.layout.unwrap().size_mib,
            Step::DeleteCopy => {
                assert!(machine.facts.device.is_none() && self.layout.unwrap().is_obsolete);
                machine.facts.has_copy = false;
            }
            Step::Publish(_) | Step::RemoveSpec => {}
            _ => self.change_device(step),
        }
    }

    fn change_device(&mut self, step: &Step) {
        let (record, has_writers) = (self.view.record.clone(), self.machine.has_writers);
        let is_stored = self.machine.facts.stored.as_ref().is_some_and(|stored| stored.record == record);
        if *step == Step::Disconnect {
            self.machine.facts.is_misconnected = false;
        }
        let device = self.machine.facts.device.as_mut().expect("a device");
        match step {
            Step::Connect { .. } => device.link = Link::Connecting,
            Step::Disconnect => (device.link, device.peer_disk) = (Link::StandAlone, Disk::Unknown),
            Step::Promote => {
                assert!(is_stored && record.primary == NODE && record.epoch > 0);
                (device.is_promoted, device.disk) = (true, Disk::UpToDate);
            }
            Step::Demote => {
                assert!(!device.is_mounted && !device.is_frozen && !has_writers);
                device.is_promoted = false;
            }
            Step::Mount => {
                assert!(device.is_promoted);
                device.is_mounted = true;
            }
            Step::Unmount | Step::UnmountLazily => device.is_mounted = false,
            Step::ResumeIo => {
                let is_alone = record.primary == NODE && !record.is_synced;
                assert!(is_alone || !(has_writers || device.is_mounted), "a write passed the gate");
                device.is_frozen = false;
            }
            Step::StartVerification => {
                device.link = Link::Verifying;
                self.machine.verifications += 1;
            }
            _ => unreachable!("{step:?} changes files"),
        }
    }
}

impl Host for &RefCell<World> {
    fn set_layout(&mut self, _: Layout) {}

    fn inspect(&mut self) -> io::Result<Facts> {
        Ok(self.borrow().machine.facts.clone())
    }

    fn connection(&mut self) -> io::Result<String> {
        Ok(self.borrow().machine.connections.to_string())
    }

    fn run(&mut self, step: &Step) -> io::Result<()> {
        let mut world = self.borrow_mut();
        let is_busy = *step == Step::Unmount && world.machine.has_writers;
        if is_busy || world.machine.is_disk_broken && matches!(step, Step::Store(_) | Step::Flush) {
            return Err(io::Error::other("failed"));
        }
        world.burn_fuel()?;
        world.machine.steps.push(step.clone());
        world.change_files(step);
        Ok(())
    }
}

impl Arbiter for &RefCell<World> {
    fn call(&mut self, request: Request) -> io::Result<Response> {
        let mut world = self.borrow_mut();
        world.burn_fuel()?;
        Ok(match request {
            _ if !world.has_quorum => Response::Unavailable,
            Request::Report { .. } => world.layout.map_or(Response::Unknown, |layout| Response::Orders {
                view: world.view.clone(),
                layout,
                definition: String::new(),
            }),
            Request::Propose(command) => {
                assert!(command != Command::GoAlone || std::mem::take(&mut world.machine.is_flushed));
                let result = world.view.record.apply(&NODE.to_owned(), command);
                result.map_or_else(Response::Rejected, |record| {
                    world.view.record = record;
                    Response::Committed
                })
            }
        })
    }
}
