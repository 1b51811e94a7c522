//! Tests `examples/routes.yaml` with real processes and real Docker: hosts and paths, TLS, and a change of the
//! certificate while connections are open.
//!
//! Invariant tested: a new certificate closes no connection and replaces no instance.

use std::{fs, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, ServerName},
};
use skein_proto::v1::UpdateServiceRequest;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    process::warnings,
    wait,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

const LIMIT: Duration = Duration::from_secs(40);
const HTTPS: u16 = 443;
const HTTP: u16 = 80;

/// Returns the example with its certificate in a `secret`, as it is written, or in a `config`.
fn compose(cluster: &Deployment, kind: &str) -> Result<String> {
    let file = cluster.example("routes.yaml", "v1")?;
    let mut text = fs::read_to_string(&file)?;
    for (from, to) in [
        // A path that the sample service supports.
        ("path: /api,", "path: /slow,"),
        ("secrets:", &format!("{kind}s:")),
        ("{ external: true }", &format!("{{ external: true, name: shop-{kind} }}")),
    ] {
        ensure!(text.contains(from), "the example no longer contains {from}");
        text = text.replace(from, to);
    }
    fs::write(&file, text)?;
    Ok(file)
}

/// Stores a secret or a config with a certificate and its key. Returns the certificate, which clients must trust.
async fn certificate(cluster: &Deployment, kind: &str) -> Result<CertificateDer<'static>> {
    let names = vec!["shop.example".to_owned(), "*.shop.example".to_owned()];
    let made = rcgen::generate_simple_self_signed(names)?;
    let (verb, name) = (if kind == "secret" { "set" } else { "create" }, format!("shop-{kind}"));
    let file = cluster.directory().join(format!("{name}.pem"));
    fs::write(&file, format!("{}{}", made.cert.pem(), made.signing_key.serialize_pem()))?;
    cluster.skein(&[kind, verb, &name, file.to_str().context("a path in UTF-8")?]).await?;
    Ok(made.cert.der().clone())
}

/// Connects with TLS, and trusts only this certificate.
async fn connect(node: &str, trusted: &CertificateDer<'static>) -> Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone())?;
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect((node, HTTPS)).await?;
    let name = ServerName::try_from("shop.example")?;
    Ok(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
}

/// Sends one request, and returns head and body of the response. The connection stays open.
async fn ask(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), host: &str, path: &str) -> Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
    let mut answer = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&answer);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
            });
            if body.len() >= length.unwrap_or(0) {
                return Ok(text.into_owned());
            }
        }
        ensure!(stream.read_buf(&mut answer).await? > 0, "the connection ended after {answer:?}");
    }
}

async fn plain(node: &str, host: &str, path: &str) -> Result<String> {
    ask(&mut TcpStream::connect((node, HTTP)).await?, host, path).await
}

/// Waits until each node presents the certificate and routes the path to this service.
async fn wait_for_route(
    nodes: &[String],
    trusted: &CertificateDer<'static>,
    path: &str,
    service: &str,
) -> Result<()> {
    for node in nodes {
        wait::until(&format!("{node}{path} leads to {service}"), LIMIT, async || {
            let mut stream = connect(node, trusted).await.map_err(|error| format!("{error:#}"))?;
            let answer =
                ask(&mut stream, "shop.example", path).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(answer.contains(&format!("\"SKEIN_SERVICE\":\"{service}\"")), || answer)
        })
        .await?;
    }
    Ok(())
}

pub async fn routes_share_a_port_and_certificate_rotation_keeps_connections() -> Result<()> {
    let cluster = Deployment::start(3, 2, &DeploymentSetup::default()).await?;
    let first = certificate(&cluster, "secret").await?;
    let file = compose(&cluster, "secret")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "shop"]).await?;
    let nodes = cluster.ingresses();
    wait_for_route(&nodes, &first, "/", "shop_web").await?;
    wait_for_route(&nodes, &first, "/slow?ms=0", "shop_api").await?;
    for node in &nodes {
        let moved = plain(node, "shop.example", "/a?b").await?;
        let place = "location: https://shop.example/a?b";
        ensure!(moved.starts_with("HTTP/1.1 308") && moved.contains(place), "{moved}");
        wait::until("other names lead to the other service", LIMIT, async || {
            let answer = plain(node, "a.shop.example", "/").await.map_err(|error| format!("{error:#}"))?;
            wait::expect(answer.contains("\"SKEIN_SERVICE\":\"shop_other\""), || answer)
        })
        .await?;
        let nobody = plain(node, "elsewhere", "/").await?;
        ensure!(nobody.starts_with("HTTP/1.1 404"), "{nobody}");
    }
    let refused = cluster.skein(&["secret", "rm", "shop-secret"]).await.err().context("it is in use")?;
    ensure!(format!("{refused:#}").contains("is used by service"), "{refused:#}");

    let mut open = Vec::new();
    for node in &nodes {
        open.push(connect(node, &first).await?);
    }
    let before = cluster.containers().await?;
    let renewed = certificate(&cluster, "secret").await?;
    wait_for_route(&nodes, &renewed, "/", "shop_web").await?;
    let second = certificate(&cluster, "config").await?;
    let file = compose(&cluster, "config")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "shop"]).await?;
    wait_for_route(&nodes, &second, "/", "shop_web").await?;
    for stream in &mut open {
        let answer = ask(stream, "shop.example", "/").await?;
        ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    cluster.check_untouched(&before).await?;
    drop(open);

    // Agents fetched the certificates from the masters, and still have them after a restart without masters.
    for master in &cluster.masters {
        master.kill().await?;
    }
    for agent in &cluster.agents {
        agent.stop().await?;
        agent.start().await?;
    }
    wait_for_route(&nodes, &second, "/", "shop_web").await?;
    for master in &cluster.masters {
        master.start().await?;
    }
    cluster.all_nodes_ready().await?;

    cluster.skein(&["stack", "rm", "shop"]).await?;
    wait::until("the port is given up", LIMIT, async || {
        let connected = TcpStream::connect((nodes[0].as_str(), HTTPS)).await;
        wait::expect(connected.is_err(), || "still listened on".to_owned())
    })
    .await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

pub async fn passwords_follow_their_secret_and_hold_without_masters() -> Result<()> {
    const STACK: &str = "
services:
  web:
    image: skein-sample:v1
    x-skein:
      routes:
        - { host: shop.example, port: 8080, auth: { basic: users } }
        - { host: shop.example, path: /in, port: 8080, strip_path: true, auth: { forward: 'sso:8080/' } }
        - { host: shop.example, path: /out, port: 8080, strip_path: true, auth: { forward: 'sso:8080/unknown' } }
  sso: { image: 'skein-sample:v1' }
secrets:
  users: { external: true }
";
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    let set_user = async |user: &str| {
        let file = cluster.directory().join("users");
        fs::write(&file, format!("{user}:$2y$04$abcdefghijklmnopqrstuuetGRvO6QNMBbbIoo5tpQkbPXg26U9Qu\n"))?;
        cluster.skein(&["secret", "set", "users", file.to_str().context("a path in UTF-8")?]).await
    };
    // `alice:wonder` and `bob:wonder`.
    let (alice, bob) = ("YWxpY2U6d29uZGVy", "Ym9iOndvbmRlcg==");
    let expect = async |login: &str, path: &str, status: u16| {
        let host = format!("shop.example\r\nauthorization: Basic {login}");
        wait::until(&format!("{path} responds with {status}"), LIMIT, async || {
            let answer =
                plain(&cluster.ingresses()[0], &host, path).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(answer.starts_with(&format!("HTTP/1.1 {status}")), || answer)
        })
        .await
    };
    set_user("alice").await?;
    cluster.deploy("shop", STACK).await?;
    for (login, path, status) in [(alice, "/", 200), (bob, "/", 401), (bob, "/in", 200), (bob, "/out", 404)] {
        expect(login, path, status).await?;
    }
    let invalid =
        set_user("alice:wonder\nbob").await.err().context("a password without a hash was accepted")?;
    ensure!(format!("{invalid:#}").contains("line 1 is not USER:HASH"), "{invalid:#}");
    // This is what a client with older protos sends back.
    let mut spec = cluster.client.service("shop_web").await?.spec.context("a spec")?;
    spec.routes.iter_mut().for_each(|route| route.rules = None);
    let update = UpdateServiceRequest { service: spec.name.clone(), spec: Some(spec), ..Default::default() };
    let rejected =
        cluster.client.services(0).update_service(update).await.err().context("rules were lost")?;
    ensure!(rejected.message().contains("is required to remove the auth rule"), "{rejected}");

    let before = cluster.containers().await?;
    set_user("bob").await?;
    expect(alice, "/", 401).await?;
    expect(bob, "/", 200).await?;
    cluster.check_untouched(&before).await?;

    cluster.masters[0].kill().await?;
    cluster.agents[0].stop().await?;
    cluster.agents[0].start().await?;
    expect(bob, "/", 200).await?;
    expect(alice, "/", 401).await?;
    cluster.masters[0].start().await?;
    cluster.all_nodes_ready().await?;
    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}
