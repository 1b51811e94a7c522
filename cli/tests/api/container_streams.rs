//! Tests `skein cp` and `skein port-forward` with a fake master.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::spawn_blocking,
};

use super::{add_service, fake::serve, service, skein, skein_in, world};

#[tokio::test]
async fn cp_copies_a_directory_to_and_from_a_container() {
    let world = world();
    let a = serve("a", &world).await;
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir_all(folder.path().join("site/css")).unwrap();
    fs::write(folder.path().join("site/css/a.css"), "x".repeat(300_000)).unwrap();
    let copy = async |line| skein_in(folder.path(), &[&a], line, std::future::pending()).await;
    let ended = copy("cp site web:/srv").await;
    let said = "Successfully copied 292K to web.1:/srv\n";
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (0, "", said));
    let ended = copy("cp web.1:/srv out").await;
    assert_eq!((ended.code, ended.err.as_str()), (0, "Successfully copied 292K to out\n"));
    assert_eq!(fs::read(folder.path().join("out/css/a.css")).unwrap(), vec![b'x'; 300_000]);

    for (line, code, said) in [
        ("cp web:/missing out", 1, "skein: no such file"),
        ("cp missing web:/srv", 1, "missing: No such file"),
        ("cp web:/srv none/out/", 1, "No such file"),
        ("cp site out", 64, "either the source or the destination must be in a container"),
        ("cp web:/srv db:/srv", 64, "copying between containers is not supported"),
    ] {
        let ended = copy(line).await;
        assert!(ended.code == code && ended.err.contains(said), "{line}: {ended:?}");
    }
}

#[tokio::test]
async fn port_forward_connects_a_local_port_to_a_container() {
    let world = world();
    add_service(&world, service("web", 1));
    let a = serve("a", &world).await;
    let mut process = Command::new(env!("CARGO_BIN_EXE_skein"))
        .args(["--master", &a, "port-forward", "web", ":80", ":1"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let addresses = spawn_blocking(move || [80, 1].map(|port| (port, lines.next().unwrap().unwrap())));
    let addresses = addresses.await.unwrap().map(|(port, line)| {
        let address =
            line.strip_prefix("Forwarding from ").and_then(|rest| rest.strip_suffix(&format!(" -> {port}")));
        address.unwrap_or_else(|| panic!("{line}")).to_owned()
    });
    for text in [&b"hello"[..], &[7; 500_000]] {
        let mut stream = TcpStream::connect(&addresses[0]).await.unwrap();
        let (mut read, mut write) = stream.split();
        let mut answer = vec![0; text.len()];
        let (sent, received) = tokio::join!(write.write_all(text), read.read_exact(&mut answer));
        assert!(sent.is_ok() && received.is_ok() && answer == text);
    }
    let mut refused = TcpStream::connect(&addresses[1]).await.unwrap();
    assert_eq!(refused.read(&mut [0]).await.unwrap_or(0), 0);
    // The connection closes before its error is printed.
    let errors = BufReader::new(process.stderr.take().unwrap()).lines().map(Result::unwrap);
    let until_refused = |said: &String| !said.contains("port 1: connection refused");
    let said = spawn_blocking(move || errors.take_while(until_refused).collect::<Vec<_>>()).await.unwrap();
    process.kill().unwrap();
    process.wait().unwrap();
    assert!(said.iter().all(|line| line.starts_with("Handling connection for ")), "{said:?}");
    assert_eq!(said.len(), 3, "{said:?}");
}

#[tokio::test]
async fn a_port_is_not_forwarded_to_an_unknown_service() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "port-forward nothing 80").await;
    assert!(ended.code == 1 && ended.err.contains("there is no service nothing"), "{ended:?}");
}

#[tokio::test]
async fn port_forward_reports_a_missing_permission_before_it_listens() {
    let world = world();
    add_service(&world, service("web", 1));
    world
        .lock()
        .unwrap()
        .refusals
        .insert("exec", [tonic::Status::permission_denied("not your stack")].into());
    let ended = skein(&[&serve("a", &world).await], "port-forward web :80").await;
    assert!(ended.code != 0 && ended.out.is_empty() && ended.err.contains("not your stack"), "{ended:?}");
}
