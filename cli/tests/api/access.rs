//! Tests logins over encrypted connections, and the commands for users, tokens and secrets.

use std::{collections::BTreeMap, os::unix::fs::PermissionsExt as _, path::Path, time::SystemTime};

use skein_common::access::Digest;
use skein_proto::v1;
use skein_security::{ClusterKey, TokenPurpose, TokenText, tls::ApiServer};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use super::{
    CliOutput,
    fake::{access::api_token, serve, serve_socket},
    skein, skein_in, skein_with, world,
};

/// Encrypts the connections to a fake master, and returns the address for clients.
async fn encrypted(master: String, key: &ClusterKey) -> String {
    let settings = ApiServer::new(key, &[], SystemTime::now()).expect("settings");
    let acceptor = TlsAcceptor::from(settings.for_name(None));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (acceptor, master) = (acceptor.clone(), master.clone());
            tokio::spawn(async move {
                let Ok(mut client) = acceptor.accept(client).await else { return };
                let mut master = TcpStream::connect(master).await.expect("the fake master");
                let _ = copy_bidirectional(&mut client, &mut master).await;
            });
        }
    });
    address
}

fn anna() -> v1::User {
    v1::User { name: "anna".to_owned(), role: v1::Role::Operator.into(), ..Default::default() }
}

/// Runs a command whose contexts are stored in `folder`.
async fn skein_at_home(folder: &Path, master: &str, line: &str) -> CliOutput {
    let file = folder.join("contexts.toml").display().to_string();
    let environment = BTreeMap::from([("SKEIN_CONTEXTS".to_owned(), file)]);
    skein_with(environment, folder, &[master], line, std::future::pending()).await
}

#[tokio::test]
async fn login_is_stored_and_reused() {
    let (world, key, folder) = (world(), ClusterKey::generate(), tempfile::tempdir().unwrap());
    let home = folder.path();
    world.lock().unwrap().users = vec![anna()];
    let a = encrypted(serve("a", &world).await, &key).await;
    world.lock().unwrap().status.members =
        vec![v1::Member { api_address: "10.0.0.2:7070".to_owned(), ..Default::default() }];
    let token = TokenText::generate(TokenPurpose::Login, key.pin()).to_string();
    let ended = skein_at_home(home, &a, &format!("login {token}@{a}")).await;
    let said = "logged in as anna (operator); 127.0.0.1 is the current context\n";
    assert_eq!((ended.code, ended.out.as_str()), (0, said), "{}", ended.err);
    assert_eq!(world.lock().unwrap().keys("login"), [token.as_str()]);
    let file = home.join("contexts.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    for part in [a.as_str(), "10.0.0.2:7070", &key.pin().to_string(), &api_token()] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    let ended = skein_at_home(home, &a, "whoami").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "anna: operator\n"), "{}", ended.err);
    assert_eq!(world.lock().unwrap().keys("get_caller"), [api_token()]);

    assert_eq!(skein_at_home(home, &a, "logout").await.out, "logged out of 127.0.0.1\n");
    let ended = skein_at_home(home, &a, "whoami").await;
    assert_eq!(ended.code, 1);
    assert!(ended.err.contains("this call needs a token"), "{}", ended.err);
    assert!(ended.err.contains("next: skein login skl_...@HOST:PORT"), "{}", ended.err);
}

/// `skein backup save` needs a login.
#[tokio::test]
async fn a_cluster_before_0_7_accepts_a_login() {
    let (world, key, folder) = (world(), ClusterKey::generate(), tempfile::tempdir().unwrap());
    world.lock().unwrap().users = vec![anna()];
    world.lock().unwrap().status = super::fake::master_status(6, 6);
    let a = encrypted(serve("a", &world).await, &key).await;
    let token = TokenText::generate(TokenPurpose::Login, key.pin());
    let ended = skein_at_home(folder.path(), &a, &format!("login {token}@{a}")).await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn tls_mismatches_are_explained() {
    let (world, folder) = (world(), tempfile::tempdir().unwrap());
    let plain = serve("a", &world).await;
    let a = encrypted(plain.clone(), &ClusterKey::generate()).await;
    for line in ["whoami", "user rm anna", "events -w"] {
        let ended = skein(&[&a], line).await;
        let said =
            "the master expects an encrypted connection: log in with skein login\nnext: skein login skl_";
        assert_eq!(ended.code, 1, "{line}: {}", ended.err);
        assert!(ended.err.contains(said), "{line}: {}", ended.err);
    }
    // The login belongs to another cluster, or the master does not use TLS. Neither master receives the token.
    let token = TokenText::generate(TokenPurpose::Login, Digest([7; 32]));
    for (master, said) in [(&a, "belongs to a different cluster"), (&plain, "does not use TLS")] {
        let ended =
            skein_at_home(folder.path(), master, &format!("login {token}@{master} --timeout 1s")).await;
        assert_eq!(ended.code, 69, "{}", ended.err);
        assert!(ended.err.contains(said), "{}", ended.err);
    }
    assert!(world.lock().unwrap().calls.is_empty());
}

#[tokio::test]
async fn the_socket_of_a_master_needs_no_login() {
    let (world, folder) = (world(), tempfile::tempdir().unwrap());
    let socket = serve_socket("a", &world, folder.path());
    let ended = skein(&[&socket], "whoami").await;
    assert_eq!((ended.code, ended.out.as_str()), (0, "you have full access\n"), "{}", ended.err);
}

/// Root can reach the local master without a login, but not the other masters. They are not reported as failed.
#[tokio::test]
async fn masters_that_need_a_login_do_not_count_as_failed() {
    let (world, folder) = (world(), tempfile::tempdir().unwrap());
    let socket = serve_socket("a", &world, folder.path());
    let b = encrypted(serve("b", &world).await, &ClusterKey::generate()).await;
    let member = |name: &str, address: &str| v1::Member {
        name: name.to_owned(),
        api_address: address.to_owned(),
        role: v1::MemberRole::Voter.into(),
        ..Default::default()
    };
    world.lock().unwrap().status = v1::GetStatusResponse {
        leader: "a".to_owned(),
        members: vec![member("a", "10.0.0.1:7070"), member("b", &b)],
        ..Default::default()
    };
    let ended = skein(&[&socket], "cluster status").await;
    assert!(ended.out.contains("2 of 2 voters available") && ended.out.contains("follower"), "{ended:?}");
    // The local master fails to relay the query.
    world.lock().unwrap().refusals.insert("get_member_status", [tonic::Status::internal("")].into());
    let ended = skein(&[&socket], "cluster status").await;
    assert_eq!(ended.code, 0, "{}", ended.err);
    for said in [
        "1 of 2 voters queried; log in with skein login",
        "unknown",
        "authentication required: run skein login",
    ] {
        assert!(ended.out.contains(said), "{said}: {}", ended.out);
    }
}

#[tokio::test]
async fn new_tokens_are_printed_with_the_command_that_uses_them() {
    let world = world();
    let a = serve("a", &world).await;
    for (line, out, said) in [
        (
            "user add anna --role admin",
            "skein login skl_1@m1:7070,m2:7070\n",
            "anna added: admin\nanna can log in with this single-use command, valid until 1970-01-02T00:00:00Z:\n",
        ),
        (
            "user add anna --role deployer --stack shop",
            "anna updated: restricted deployer for shop\n",
            "replaced the previous permissions of anna: admin\nanna can now read only these stacks\n",
        ),
        (
            "user add anna --role deployer --stack shop --restricted",
            "anna updated: restricted deployer for shop\n",
            "",
        ),
        (
            "user add anna --role deployer --stack shop --read-all-stacks",
            "anna updated: deployer for shop\n",
            "replaced the previous permissions of anna: restricted deployer for shop\nanna can now read all stacks\n",
        ),
        ("user login anna -q", "skein login skl_1@m1:7070,m2:7070\n", ""),
        (
            "token create anna --valid-for 30d",
            "skt_1\n",
            "this API token is shown only once; to use it with skein, set SKEIN_TOKEN, along with SKEIN_MASTERS=m1:7070,m2:7070 and \
             SKEIN_CLUSTER_PIN=0707\n",
        ),
        ("token create anna -o name", "skt_1\n", ""),
        ("cluster join-token node --node n4 --uses 1 -q", "skein join skj_1@m1:7070,m2:7070\n", ""),
        ("cluster join-token master -q", "skein join skj_1@m1:7070,m2:7070\n", ""),
        ("token rm 00070e151c23", "00070e151c23 removed\n", ""),
        ("user rm anna", "anna removed\n", ""),
    ] {
        let ended = skein(&[&a], line).await;
        assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (0, out, said), "{line}");
    }
    let made =
        ["anna None 0 ", "anna None 0 ", "anna Some(2592000) 0 ", "anna None 0 ", " None 1 n4", " None 0 "];
    assert_eq!(world.lock().unwrap().keys("create_token"), made);
}

#[tokio::test]
async fn secrets_are_stored_unchanged_and_never_shown() {
    let (world, folder) = (world(), tempfile::tempdir().unwrap());
    let a = serve("a", &world).await;
    let masters = [a.as_str()];
    let run = |line: &'static str| skein_in(folder.path(), &masters, line, std::future::pending());
    std::fs::write(folder.path().join("key"), "hunter2\n").unwrap();
    std::fs::write(folder.path().join("empty"), "").unwrap();
    for (line, code, said) in [
        ("secret set db key", 0, "db created\n"),
        ("secret set db key", 0, "db unchanged\n"),
        ("secret set db empty", 64, "skein: db: the content is empty, so nothing was changed\n"),
        ("secret set db missing", 64, "skein: missing: No such file or directory (os error 2)\n"),
        ("secret ls -o name", 0, "db\n"),
        (
            "secret rm bd",
            1,
            "skein: there is no secret bd (NOT_FOUND)\ndid you mean db?\nnext: skein secret ls\n",
        ),
    ] {
        let ended = run(line).await;
        assert_eq!((ended.code, ended.out + &ended.err), (code, said.to_owned()), "{line}");
    }
    assert_eq!(world.lock().unwrap().secrets["db"].1, b"hunter2\n");
    assert_eq!(run("secret rm db").await.out, "db removed\n");
}
