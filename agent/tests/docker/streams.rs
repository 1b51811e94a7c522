//! Ports and files of real containers.

use futures_util::StreamExt;
use skein_agent::runtime::{ContainerPath, ContainerRuntime, ContainerStream, RuntimeError, StreamTarget};
use tokio::{io::AsyncWriteExt, time::timeout};

use super::sandbox::{PORT, Sandbox, TEST_TIMEOUT, sample, wait_for};

/// Sends `bytes` followed by EOF, and returns the output.
async fn talk(stream: ContainerStream, bytes: &[u8]) -> Result<Vec<u8>, RuntimeError> {
    let ContainerStream { mut output, mut input, .. } = stream;
    let sending = async {
        let _ = input.write_all(bytes).await;
        let _ = input.shutdown().await;
    };
    let reading = async {
        let mut all = Vec::new();
        while let Some(piece) = output.next().await {
            all.extend_from_slice(&piece?.bytes);
        }
        Ok(all)
    };
    timeout(TEST_TIMEOUT, async { tokio::join!(sending, reading).1 }).await.expect("in time")
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn stream_connects_to_an_unpublished_port() {
    let sandbox = Sandbox::new().await;
    let id = sandbox.run(&sample()).await;
    let port = |port| StreamTarget::Port(port);
    let open = async || sandbox.runtime.connect(&id, &port(PORT)).await.ok();
    let stream = wait_for("the server in the container", open).await;
    let answer =
        talk(stream, b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.expect("an answer");
    assert!(answer.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&answer));
    let refused = sandbox.runtime.connect(&id, &port(81)).await.err();
    assert!(
        matches!(&refused, Some(RuntimeError::Failed(why)) if why.contains("connection refused")),
        "{refused:?}"
    );
}

#[tokio::test]
#[ignore = "needs Docker"]
async fn files_are_copied_in_and_out_without_tar_in_the_image() {
    let sandbox = Sandbox::new().await;
    let id = sandbox.run(&sample()).await;
    let open = async |to| sandbox.runtime.connect(&id, &to).await;
    let read = |path: &str| StreamTarget::ReadPath(path.to_owned());
    let write = |path: &str| StreamTarget::WritePath(path.to_owned());
    let archive = talk(open(read("/skein-sample")).await.expect("a file"), b"").await.expect("its archive");
    assert!(archive.starts_with(b"skein-sample\0"));

    let stream = open(write("/etc")).await.expect("a folder");
    assert!(stream.path.as_ref().is_some_and(|path| path.exists && path.is_folder), "{:?}", stream.path);
    assert_eq!(talk(stream, &archive).await, Ok(Vec::new()));
    let copy = talk(open(read("/etc/skein-sample")).await.expect("the copy"), b"").await;
    assert!(copy.expect("its archive") == archive);

    let new = open(write("/etc/new")).await.expect("a new name").path;
    assert_eq!(new, Some(ContainerPath { exists: false, is_folder: false, name: "new".to_owned() }));
    let stream = open(write("/none/new")).await.expect("not known yet");
    for refused in [open(read("/none")).await.err(), talk(stream, &archive).await.err()] {
        assert!(matches!(&refused, Some(RuntimeError::Failed(why)) if why.contains("/none")), "{refused:?}");
    }
}
