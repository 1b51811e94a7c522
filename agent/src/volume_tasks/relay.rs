//! Passes the file requests of `skein-volumes` to the leader, over the stream of their task.
//!
//! Invariant: access to the repository in the cluster ends with the task.

use std::{collections::BTreeMap, io};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use skein_proto::v1::{self, BackupFileAction as Action};
use skein_volumes_protocol::relay::{FileRequest, FileResponse, RelayAccess};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
    sync::{mpsc, oneshot},
    time::timeout,
};
use tonic::Streaming;

use super::SAID_WITHIN;

/// Further connections wait in the socket's backlog.
const MAX_CONNECTIONS: usize = 64;

pub(super) struct FileRelay {
    pub(super) access: RelayAccess,
    listener: UnixListener,
    leader: mpsc::Sender<v1::ServeVolumeTaskRequest>,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<v1::BackupFileResponse>>>,
}

impl FileRelay {
    pub(super) fn bind(leader: mpsc::Sender<v1::ServeVolumeTaskRequest>) -> Result<Self, String> {
        let socket = format!("skein-volumes-{:016x}", rand::random::<u64>());
        let listener = UnixListener::bind(format!("\0{socket}"))
            .map_err(|error| format!("failed to open a socket for skein-volumes: {error}"))?;
        Ok(Self {
            access: RelayAccess { socket, token: rand::random() },
            listener,
            leader,
            waiting: Mutex::default(),
        })
    }

    /// Returns when the leader closes the stream. The messages that are not about files go to `others`.
    pub(super) async fn run(
        &self,
        responses: &mut Streaming<v1::ServeVolumeTaskResponse>,
        others: &mpsc::Sender<v1::ServeVolumeTaskResponse>,
    ) -> Option<()> {
        let (mut connections, mut ids) = (FuturesUnordered::new(), 0..);
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    connections.push(self.serve(accepted.ok()?.0, ids.next()?));
                }
                // The process reports a broken connection.
                Some(_) = connections.next() => {}
                message = responses.message() => {
                    let mut message = message.ok()??;
                    match message.file.take() {
                        Some(response) => _ = self.waiting.lock().remove(&response.id)?.send(response),
                        None => others.try_send(message).ok()?,
                    }
                }
            }
        }
    }

    async fn serve(&self, connection: UnixStream, id: u64) -> io::Result<()> {
        let (mut connection, mut line) = (BufReader::new(connection), String::new());
        if timeout(SAID_WITHIN, connection.read_u128()).await?? != u128::from_be_bytes(self.access.token) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        connection.read_line(&mut line).await?;
        let (action, path, offset, size, length) = match serde_json::from_str(&line)? {
            FileRequest::List { path } => (Action::List, path, 0, 0, 0),
            FileRequest::Read { path, offset, length } => (Action::Read, path, offset, length as u64, 0),
            FileRequest::Write { path, offset, length, size } => (Action::Write, path, offset, size, length),
            FileRequest::Remove { path } => (Action::Remove, path, 0, 0, 0),
        };
        let mut data = vec![0; length];
        connection.read_exact(&mut data).await?;
        let file =
            Some(v1::BackupFileRequest { id, action: action.into(), path, offset, size, data: data.into() });
        let (sender, response) = oneshot::channel();
        self.waiting.lock().insert(id, sender);
        self.leader
            .send(v1::ServeVolumeTaskRequest { file, ..Default::default() })
            .await
            .map_err(io::Error::other)?;
        let v1::BackupFileResponse { id: _, error, missing, data, files, limit_bytes } =
            response.await.map_err(io::Error::other)?;
        let files = files.into_iter().collect();
        let mut line =
            serde_json::to_vec(&FileResponse { error, missing, files, limit_bytes, length: data.len() })?;
        line.push(b'\n');
        connection.write_all(&line).await?;
        connection.write_all(&data).await
    }
}
