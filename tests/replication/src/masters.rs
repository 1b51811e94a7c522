//! Stands in for the masters: the real record and commands, behind a lock instead of Raft.

use std::net::{Ipv4Addr, SocketAddrV4};

use skein_storage::arbiter::{Request, Response};
use skein_storage_protocol::{Command, CopyStatus, Layout, Pair, PeerStatus, Record, View};

pub struct Masters {
    pub record: Record<String>,
    /// The number of role changes.
    pub term: u64,
    pub reports: [PeerStatus; 2],
    pub is_accused: [bool; 2],
    pub is_unreachable: [bool; 2],
    pub leaving: Option<usize>,
    /// During a restore, the stored record that each node has sent.
    pub restore: Option<[Option<Record<String>>; 2]>,
    /// While this is set, commands time out, and are committed later.
    pub delayed: Option<Vec<(usize, Command)>>,
    /// Confirms `GoAlone` without committing it, to show that the rig notices.
    pub is_gate_open: bool,
    pub size_mib: u64,
    pub copies: [CopyStatus; 2],
    pub port: u16,
    /// The standby deletes its copy, and then plays the third node.
    pub is_replacing: bool,
}

impl Masters {
    pub fn new(size_mib: u64) -> Self {
        Self {
            record: Record::new("0".to_owned(), "1".to_owned()),
            term: 0,
            reports: [PeerStatus::Unknown; 2],
            is_accused: [false; 2],
            is_unreachable: [false; 2],
            leaving: None,
            restore: None,
            delayed: None,
            is_gate_open: false,
            size_mib,
            copies: Default::default(),
            port: 61000,
            is_replacing: false,
        }
    }

    pub fn primary(&self) -> usize {
        usize::from(self.record.primary == "1")
    }

    /// Returns the epoch, if the record is synced for the attachments that the nodes report.
    pub fn protected_epoch(&self) -> Option<u64> {
        let is_current = |Pair { primary, standby }| {
            [self.reports[self.primary()], self.reports[1 - self.primary()]]
                == [primary, standby].map(PeerStatus::Attached)
        };
        let is_idle = self.restore.is_none()
            && self.leaving.is_none()
            && !self.is_replacing
            && self.copies.iter().all(|copy| copy.size_mib == self.size_mib);
        (is_idle && self.record.synced().is_some_and(is_current)).then_some(self.record.epoch)
    }

    pub fn respond(&mut self, node: usize, request: Request) -> Response {
        match request {
            Request::Propose(Command::GoAlone) if self.is_gate_open && self.is_unreachable[node] => {
                Response::Committed
            }
            _ if self.is_unreachable[node] => Response::Unavailable,
            Request::Report { status, stored } => {
                self.reports[node] = status.attachment.map_or(PeerStatus::Detached, PeerStatus::Attached);
                self.copies[node] = status;
                let standby = 1 - self.primary();
                if self.is_replacing && !self.copies[standby].exists {
                    self.record =
                        self.record.with_standby(standby.to_string()).unwrap_or(self.record.clone());
                    self.is_replacing = false;
                }
                let Some(view) = self.view(node, stored.map(|stored| stored.record)) else {
                    return Response::Unavailable;
                };
                Response::Orders { view, layout: self.layout(node), definition: String::new() }
            }
            Request::Propose(command) => match &mut self.delayed {
                Some(commands) => {
                    commands.push((node, command));
                    Response::Unavailable
                }
                None => self.commit(node, command),
            },
        }
    }

    fn layout(&self, node: usize) -> Layout {
        let address =
            |node: usize| SocketAddrV4::new([198, 51, 100, 10 + u8::from(node == 1)].into(), self.port);
        let nowhere = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.port);
        Layout {
            size_mib: self.size_mib,
            address: address(node),
            peer_address: if self.is_replacing { nowhere } else { address(1 - node) },
            is_obsolete: self.is_replacing && node != self.primary() && !self.record.is_synced,
        }
    }

    fn view(&mut self, node: usize, stored: Option<Record<String>>) -> Option<View<String>> {
        if let Some(records) = &mut self.restore {
            records[node] = stored;
            let restored = Record::restored(records[0].as_ref()?, records[1].as_ref()?);
            self.restore = None;
            self.replace(restored);
        }
        let peer = if self.is_accused[1 - node] { PeerStatus::Down } else { self.reports[1 - node] };
        Some(View { record: self.record.clone(), peer, wants_handover: self.leaving == Some(node) })
    }

    pub fn commit(&mut self, node: usize, command: Command) -> Response {
        if self.restore.is_some() {
            return Response::Unavailable;
        }
        self.record.apply(&node.to_string(), command).map_or_else(Response::Rejected, |record| {
            println!("    node {node} commits {command:?}");
            self.replace(record);
            Response::Committed
        })
    }

    fn replace(&mut self, record: Record<String>) {
        if record.primary != self.record.primary {
            (self.term, self.leaving, self.is_replacing) = (self.term + 1, None, false);
        }
        self.record = record;
    }
}
