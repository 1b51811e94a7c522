//! The agent's part in replicated volumes: it assigns copies to the storage helper, and relays the helper's requests.
//!
//! Invariant: a node that has never had a copy gets no file and no socket. The agent removes no spec, because only the
//! helper knows that its copy is gone.
//!
//! See `agent/storage` for the helper, and `directories` for the access to a mounted volume.

pub(crate) mod directories;

use std::{
    collections::HashMap, error::Error, fs, io, os::unix::fs::DirBuilderExt as _, path::Path, time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use skein_common::NodeId;
use skein_os::durable_file;
use skein_proto::v1::{self, agent_service_client::AgentServiceClient};
use skein_storage_protocol::{Response, Spec, Support, paths};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
    sync::{Mutex, watch},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;

use crate::connection::{LeaderSessionStatus, MasterTarget, connect};

/// After this time, the result of an earlier check of the requirements is used, if it is recent.
const CHECKED_WITHIN: Duration = Duration::from_secs(1);
const CHECK_VALID_FOR: Duration = Duration::from_mins(5);
/// Shorter than the helper's own timeout.
const CALL_LIMIT: Duration = Duration::from_millis(2500);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The DRBD minors by the names of their devices.
pub(crate) type AssignedMirrors = HashMap<String, u32>;

pub(crate) struct MirrorRelay {
    pub(crate) node: NodeId,
    pub(crate) leader: watch::Receiver<LeaderSessionStatus>,
    /// The connection to the leader, and the number of the session for which it was opened.
    pub(crate) channel: Mutex<Option<(u64, Channel)>>,
}

impl MirrorRelay {
    /// Never returns. `assigned` changes with each heartbeat that lists a device.
    pub(crate) async fn run(self, mut assigned: watch::Receiver<AssignedMirrors>) {
        // After a restore, the masters may have to learn of a copy from its node.
        if fs::read_dir(paths::SPECS).map_or(true, |mut specs| specs.next().is_none()) {
            let _ = assigned.wait_for(|all| !all.is_empty()).await;
        }
        assigned.mark_changed();
        let assigning = async {
            while assigned.changed().await.is_ok() {
                let (all, node) = (assigned.borrow_and_update().clone(), self.node);
                if let Ok(Err(error)) = spawn_blocking(move || write_specs(node, &all)).await {
                    tracing::warn!(%error, "failed to assign a replicated volume to this node");
                    sleep(RETRY_AFTER).await;
                }
            }
        };
        let serving = async {
            loop {
                let Err(error) = self.serve().await;
                tracing::warn!(%error, "failed to serve the storage helper");
                sleep(RETRY_AFTER).await;
            }
        };
        tokio::join!(assigning, serving);
    }

    async fn serve(&self) -> io::Result<std::convert::Infallible> {
        let socket = Path::new(paths::ARBITER);
        // Anyone who can connect can speak for this node's copies.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(socket.with_file_name(""))?;
        let _is_new = fs::remove_file(socket);
        let (listener, mut calls) = (UnixListener::bind(socket)?, FuturesUnordered::new());
        loop {
            tokio::select! {
                accepted = listener.accept() => calls.push(self.relay(accepted?.0)),
                Some(_) = calls.next() => {}
            }
        }
    }

    async fn relay(&self, mut helper: UnixStream) -> io::Result<()> {
        let mut line = String::new();
        timeout(CALL_LIMIT, BufReader::new(&mut helper).read_line(&mut line)).await??;
        let (mirror, request): (String, serde_json::Value) = serde_json::from_str(&line)?;
        let request = v1::ArbitrateMirrorRequest {
            node_id: self.node.to_string(),
            mirror,
            request: request.to_string(),
        };
        let response = match timeout(CALL_LIMIT, self.call(request)).await {
            Ok(Some(response)) => response,
            Ok(None) | Err(_) => {
                *self.channel.lock().await = None;
                serde_json::to_string(&Response::<String>::Unavailable)?
            }
        };
        helper.write_all((response + "\n").as_bytes()).await
    }

    /// A call to a leader that has died must not delay the one to its successor, because a failover waits for it.
    async fn call(&self, request: v1::ArbitrateMirrorRequest) -> Option<String> {
        let mut leader = self.leader.clone();
        let LeaderSessionStatus { leader: address, trust, sessions, .. } =
            leader.wait_for(|status| status.leader.is_some()).await.ok()?.clone();
        let call = async {
            let known = self.channel.lock().await.clone().filter(|(session, _)| *session == sessions);
            let channel = match known {
                Some((_, channel)) => channel,
                None => connect(&MasterTarget { address: address?, trust }).await.ok()?,
            };
            *self.channel.lock().await = Some((sessions, channel.clone()));
            Some(AgentServiceClient::new(channel).arbitrate_mirror(request).await.ok()?.into_inner().response)
        };
        tokio::select! {
            response = call => response,
            _ = leader.changed() => None,
        }
    }
}

fn write_specs(node: NodeId, assigned: &AssignedMirrors) -> io::Result<()> {
    for (name, minor) in assigned.iter().filter(|(name, _)| paths::is_device_name(name)) {
        let (file, spec) =
            (paths::spec_file(name), serde_json::to_vec(&Spec { node: node.to_string(), minor: *minor })?);
        if fs::read(&file).ok().as_ref() != Some(&spec) {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(paths::SPECS)?;
            durable_file::replace(paths::SPECS.as_ref(), &format!("{name}.json"), &spec)?;
        }
    }
    Ok(())
}

/// The masters wait only briefly. On a slow node, the check therefore outlives its request, and serves the next one.
pub(crate) async fn support() -> Support {
    static LAST: Mutex<Option<(Instant, Support)>> = Mutex::const_new(None);
    let mut check = tokio::spawn(async {
        let support = check_support().await;
        *LAST.lock().await = Some((Instant::now(), support.clone()));
        support
    });
    if let Ok(checked) = timeout(CHECKED_WITHIN, &mut check).await {
        return checked.unwrap_or_else(failed);
    }
    let last = LAST.lock().await.clone().filter(|(at, _)| at.elapsed() < CHECK_VALID_FOR);
    match last {
        Some((_, support)) => support,
        None => check.await.unwrap_or_else(failed),
    }
}

fn failed(error: impl Error) -> Support {
    let problem =
        format!("skein-storage-check.socket does not respond: {error} (install Skein from its package)");
    Support { problem, free_mib: 0 }
}

/// Has systemd run the helper's check, because the agent's sandbox hides the kernel's modules.
async fn check_support() -> Support {
    let check = async {
        let mut output = Vec::new();
        UnixStream::connect(paths::CHECK).await?.read_to_end(&mut output).await?;
        io::Result::Ok(serde_json::from_slice(&output)?)
    };
    check.await.unwrap_or_else(failed)
}
