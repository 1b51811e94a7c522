//! Connects to the ports, files and main processes of running containers.
//!
//! Files are transferred as tar archives that the engine itself writes and reads, so the image does not need `tar`.
//!
//! Invariant: nothing is read ahead, so a slow reader delays only its own stream. Dropping a stream closes its
//! connection.

mod copy_limits;

use std::{
    future::ready,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bollard::query_parameters::{
    ContainerArchiveInfoOptions, DownloadFromContainerOptions, UploadToContainerOptions,
};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{iter, once},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, duplex, sink},
    net::TcpStream,
    time::timeout,
};
use tokio_util::io::ReaderStream;

use super::{
    super::{ContainerPath, ContainerStream, ExecOutput, RuntimeError},
    call_error::{CallError, if_found},
    connection::EngineConnection,
};

/// The maximum size of an output chunk.
const PIECE: usize = 32 * 1024;
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);
/// File type bits in the engine's responses, as defined by Go's `os.FileMode`.
const IS_FOLDER: u32 = 1 << 31;
const IS_LINK: u32 = 1 << 27;
/// The maximum length of a symlink chain.
const MAX_LINKS: usize = 8;

/// Connects to a port at the container's own address.
pub(super) async fn to_port(address: Option<IpAddr>, port: u16) -> Result<ContainerStream, RuntimeError> {
    let failed = |why: &str| RuntimeError::Failed(format!("container port {port}: {why}"));
    let address = address.ok_or_else(|| failed("the container has no address"))?;
    let connection = match timeout(CONNECTED_WITHIN, TcpStream::connect(SocketAddr::new(address, port))).await
    {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            return Err(failed(
                "connection refused; no process listens on this port, or it listens only on 127.0.0.1",
            ));
        }
        Ok(Err(error)) => return Err(failed(&error.to_string())),
        Err(_) => return Err(failed("no response")),
    };
    // Disable Nagle's algorithm, because clients that send small messages wait for each response.
    let _ = connection.set_nodelay(true);
    let (read, write) = connection.into_split();
    Ok(stream(pieces_of(read), write))
}

/// The engine runs `ps` on the node, so the image does not need it.
pub(super) async fn processes(
    connection: &EngineConnection,
    id: &str,
) -> Result<ContainerStream, RuntimeError> {
    let table = connection.read(id, |docker| async move { docker.top_processes(id, None).await }).await?;
    let rows = table.titles.into_iter().chain(table.processes.into_iter().flatten());
    Ok(of_text(&rows.map(|row| row.join("\t") + "\n").collect::<String>()))
}

pub(super) fn of_text(text: &str) -> ContainerStream {
    stream(pieces_of(std::io::Cursor::new(text.to_owned())), sink())
}

fn stream(
    output: impl Stream<Item = Result<ExecOutput, RuntimeError>> + Send + 'static,
    input: impl AsyncWrite + Send + Unpin + 'static,
) -> ContainerStream {
    ContainerStream { path: None, main_process: None, output: output.boxed(), input: Box::new(input) }
}

fn pieces_of(read: impl AsyncRead) -> impl Stream<Item = Result<ExecOutput, RuntimeError>> {
    let pieces = ReaderStream::with_capacity(read, PIECE);
    pieces.map_ok(output).map_err(|error| RuntimeError::Failed(error.to_string()))
}

const fn output(bytes: Bytes) -> ExecOutput {
    ExecOutput { stderr: false, bytes }
}

/// Reads a file or directory.
pub(super) async fn from_path(
    connection: &EngineConnection,
    id: &str,
    path: &str,
) -> Result<ContainerStream, RuntimeError> {
    let docker = connection.read(id, |docker| async { Ok(docker) }).await?;
    copy_limits::check(connection, id, path).await?;
    let options = DownloadFromContainerOptions { path: path.to_owned() };
    let mut archive = docker.download_from_container(id, Some(options)).boxed();
    // If the engine rejects the request, the error is the first item.
    let first = timeout(connection.limits.start, archive.next()).await;
    let first = first.map_err(|_| CallError::late(connection.limits.start).on_change(id))?.transpose();
    let first = first.map_err(|error| CallError::from(error).on_change(id))?;
    let archive = iter(first.map(Ok)).chain(archive);
    let id = id.to_owned();
    let output = archive.map_err(move |error| CallError::from(error).on_change(&id)).map_ok(|bytes| {
        let pieces = bytes.chunks(PIECE).map(|piece| Ok(output(bytes.slice_ref(piece))));
        iter(pieces.collect::<Vec<_>>())
    });
    Ok(stream(output.try_flatten(), sink()))
}

/// Extracts an archive into the directory at `path`, or into its parent directory.
pub(super) async fn to_path(
    connection: &EngineConnection,
    id: &str,
    path: &str,
) -> Result<ContainerStream, RuntimeError> {
    let docker = connection.read(id, |docker| async { Ok(docker) }).await?;
    copy_limits::check(connection, id, path).await?;
    let (found, folder) = look_up(connection, id, path).await?;
    let (input, archive) = duplex(PIECE);
    let options = UploadToContainerOptions {
        path: folder,
        no_overwrite_dir_non_dir: Some("true".to_owned()),
        ..UploadToContainerOptions::default()
    };
    let id = id.to_owned();
    let upload = async move {
        let body = bollard::body_try_stream(ReaderStream::with_capacity(archive, PIECE));
        docker
            .upload_to_container(&id, Some(options), body)
            .await
            .map_err(|e| CallError::from(e).on_change(&id))
    };
    // An upload has no output, but it may yield an error.
    let output = once(upload).filter_map(|done| ready(done.err().map(Err)));
    Ok(ContainerStream { path: Some(found), ..stream(output, input) })
}

/// Resolves symlinks. Returns the resolved path, and the directory to extract the archive into.
async fn look_up(
    connection: &EngineConnection,
    id: &str,
    path: &str,
) -> Result<(ContainerPath, String), RuntimeError> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let options = ContainerArchiveInfoOptions { path: path.clone() };
        let answer = connection
            .query(|docker| async move { docker.get_container_archive_info(id, Some(options)).await })
            .await;
        let (folder, name) = split(&path);
        // The response has no body, so a missing container cannot be distinguished from a missing path.
        let Some(found) = if_found(answer).map_err(|error| error.on_change(id))? else {
            return Ok((ContainerPath { exists: false, is_folder: false, name }, folder));
        };
        if found.file_mode & IS_LINK != 0 && !found.link_target.is_empty() {
            path = join(&folder, &found.link_target);
            continue;
        }
        let is_folder = found.file_mode & IS_FOLDER != 0;
        let folder = if is_folder { path } else { folder };
        return Ok((ContainerPath { exists: true, is_folder, name }, folder));
    }
    Err(RuntimeError::Failed(format!("{path}: too many symbolic links")))
}

/// Splits a path into its parent directory and base name.
fn split(path: &str) -> (String, String) {
    let path = path.trim_end_matches('/');
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    (if folder.is_empty() { "/" } else { folder }.to_owned(), name.to_owned())
}

fn join(folder: &str, link: &str) -> String {
    if link.starts_with('/') { link.to_owned() } else { format!("{}/{link}", folder.trim_end_matches('/')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_split_and_links_followed() {
        for (path, folder, name) in
            [("/a/b", "/a", "b"), ("/a/b/", "/a", "b"), ("/a", "/", "a"), ("a", "/", "a"), ("/", "/", "")]
        {
            assert_eq!(split(path), (folder.to_owned(), name.to_owned()), "{path}");
        }
        for (folder, link, path) in [("/a", "b", "/a/b"), ("/", "b", "/b"), ("/a", "/b", "/b")] {
            assert_eq!(join(folder, link), path, "{folder} {link}");
        }
    }
}
