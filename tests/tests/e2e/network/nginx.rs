//! Differential tests: real clients reach one instance through a route and through nginx, on the same node.
//!
//! The host `plain.example` leads to the instance's HTTP port, `tls.example` to its HTTPS port, and `renamed.example` to
//! the latter with another `Host`.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    tools,
};

const LIMIT: Duration = Duration::from_mins(5);
const SKEIN_PORT: u16 = 443;
const NGINX_PORT: u16 = 8443;
const HOSTS: &str = "plain.example tls.example renamed.example";
const MIN_RATE_RATIO: f64 = 0.8;
const MIN_ROUNDS: usize = 3;
/// A window that is too small limits every transfer, so more rounds cannot hide it.
const MAX_ROUNDS: usize = 20;
const TRANSFER_BYTES: usize = 24_000_000;
const NEW_CERTIFICATE: &str = "[ -e cert.pem ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -subj /CN=test -addext basicConstraints=CA:FALSE -keyout key.pem -out cert.pem \
    -addext subjectAltName=DNS:plain.example,DNS:tls.example,DNS:renamed.example";
/// The instance runs its node's Python and Git.
const FILE: &str = "
services:
  origin:
    image: skein-sample:v1
    entrypoint: [/usr/bin/python3, origin.py]
    user: '0'
    init: true
    working_dir: /root
    volumes: ['/usr:/usr:ro', '/usr/lib:/lib:ro', '/usr/lib64:/lib64:ro', '/root:/root']
    healthcheck: { disable: true }
    x-skein:
      probes: { readiness: { tcp: 443, interval: 1s } }
      balance:
        ports: [{ port: 443, upstream: https }]
        check: { path: /status/200, timeout: 30s }
      routes:
        - { host: plain.example, port: 80, tls: cert }
        - { host: tls.example, port: 443, tls: cert }
        - { host: renamed.example, port: 443, tls: cert, headers: { request: { Host: inner.example } } }
secrets: { cert: { external: true } }";

/// Starts nginx with these `server` blocks.
pub(super) async fn start(machine: &Machine, servers: &str) -> Result<()> {
    fs::copy(tools::unpacked("usr/sbin/nginx", "nginx")?, machine.path("nginx"))?;
    machine.write("nginx.conf", include_str!("nginx/nginx.conf"))?;
    machine.write("servers.conf", servers)?;
    machine.run(NEW_CERTIFICATE).await?;
    machine
        .run("mkdir -p /var/lib/nginx; systemd-run -qd -p Type=forking ./nginx -c $PWD/nginx.conf")
        .await
        .map(drop)
}

async fn start_both() -> Result<Deployment> {
    let cluster = Deployment::start(1, 1, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let node = cluster.node("n1")?;
    node.write("origin.py", include_str!("nginx/origin.py"))?;
    node.run(NEW_CERTIFICATE).await?;
    node.run("cat cert.pem key.pem | skein secret set cert -").await?;
    node.run(&format!("mkdir -p /usr/lib64; echo 10.0.0.1 {HOSTS} >>/etc/hosts")).await?;
    cluster.deploy("site", FILE).await?;
    let origin = node
        .run("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' $(docker ps -q)")
        .await?;
    let servers = HOSTS.split(' ').zip(["http", "https", "https"]).map(|(host, scheme)| {
        let location = format!("location / {{ proxy_pass {scheme}://{}; }}", origin.trim());
        format!("server {{ listen {NGINX_PORT} ssl http2; server_name {host}; {location} }}\n")
    });
    start(node, &servers.collect::<String>()).await?;
    node.run("curl -fsSk --retry 30 --retry-delay 1 --retry-all-errors https://tls.example/status/200")
        .await?;
    Ok(cluster)
}

pub async fn clients_see_the_same_as_through_nginx() -> Result<()> {
    let cluster = start_both().await?;
    let node = cluster.node("n1")?;
    node.write("clients.sh", include_str!("nginx/clients.sh"))?;
    node.write("client.py", include_str!("nginx/client.py"))?;
    for host in HOSTS.split(' ') {
        for (proxy, port) in [("nginx", NGINX_PORT), ("skein", SKEIN_PORT)] {
            let script = format!("bash clients.sh {host} {port} >{proxy}.txt 2>&1 || ! tail {proxy}.txt");
            let output = node.output_within(LIMIT, &script).await?;
            ensure!(
                output.status.success(),
                "{host} through {proxy}: {}",
                String::from_utf8_lossy(&output.stdout)
            );
        }
        node.run("diff -aU 8 nginx.txt skein.txt").await?;
    }
    node.run("grep -a 'host: inner.example' skein.txt").await?;
    cluster.skein(&["stack", "rm", "site"]).await?;
    cluster.finish(&[]).await
}

pub async fn a_distant_client_gets_four_fifths_of_the_rate_of_nginx() -> Result<()> {
    let cluster = start_both().await?;
    let node = cluster.node("n1")?;
    cluster.machines.prioritize()?;
    node.write("link.py", include_str!("nginx/link.py"))?;
    node.run(&format!(
        "head -c {TRANSFER_BYTES} /dev/zero >upload; systemd-run -qd -p Type=forking python3 link.py"
    ))
    .await?;
    let download = format!("bytes/{TRANSFER_BYTES} -w '%{{speed_download}}'");
    for (direction, rest) in
        [("upload", "echo -T upload -H Expect: -w '%{speed_upload}'"), ("download", &download)]
    {
        for (version, host) in [("1.1", "plain.example"), ("2", "plain.example"), ("2", "tls.example")] {
            let rate = async |port: u16| -> Result<f64> {
                let curl = format!("curl -fsSk --http{version} -o /dev/null https://{host}:{port}/{rest}");
                Ok(node.run(&format!("nsenter --net=/run/netns/far {curl}")).await?.parse::<f64>()? / 1e6)
            };
            // Other load only lowers a rate, so the best of alternating transfers is compared.
            let (mut skein, mut nginx) = (0_f64, 0_f64);
            for round in 1..=MAX_ROUNDS {
                (skein, nginx) = (skein.max(rate(SKEIN_PORT).await?), nginx.max(rate(NGINX_PORT).await?));
                if round >= MIN_ROUNDS && skein / nginx >= MIN_RATE_RATIO {
                    break;
                }
            }
            let ratio = skein / nginx;
            let result = format!(
                "HTTP/{version} {direction}, {host}: {skein:.1} MB/s, nginx {nginx:.1}, ratio {ratio:.2}"
            );
            println!("{result}");
            ensure!(ratio >= MIN_RATE_RATIO, "{result}");
        }
    }
    cluster.skein(&["stack", "rm", "site"]).await?;
    cluster.finish(&[]).await
}
