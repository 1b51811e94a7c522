//! Runs the balancer's proxy as a separate process for benchmarks and tests in shell, or the backends behind it, or its
//! clients.
//!
//! The proxy and the backends run until they are killed.
//! Invariant: the proxy is the agent's own. It gets its endpoints once, without masters.

#![allow(clippy::expect_used, clippy::cast_precision_loss)]

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::{Subcommand, ValueEnum};
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use skein_agent_balancer::{Balancer, ProxyConfig};
use skein_common::{
    InstanceId, ServiceId,
    endpoint::{BalancedPort, Endpoint, EndpointsUpdate, ServiceEndpoints},
    service::{BalanceMode, BalancePolicy, BalancingAlgorithm, Protocol},
};
use skein_tests::traffic::{OUTAGE_TIMEOUT, Traffic, TrafficShape};
use tokio::{net::TcpListener, runtime, sync::Semaphore, task, time};
use tokio_util::sync::CancellationToken;

/// Number of persistent connections, which carry half of the requests.
const PERSISTENT: u32 = 20;

#[derive(Debug, Subcommand)]
pub enum BalancePeerCommand {
    /// Shares what comes to the port out among the endpoints.
    Proxy {
        #[arg(long)]
        listen: u16,
        #[arg(long, default_value_t = PeerProtocol::Http)]
        mode: PeerProtocol,
        #[arg(long, default_value_t = PeerAlgorithm::LeastRequests)]
        algorithm: PeerAlgorithm,
        #[arg(long, default_value_t = 1)]
        threads: usize,
        /// In milliseconds, to the head of an answer.
        #[arg(long, default_value_t = 60_000)]
        request_timeout: u64,
        #[arg(long, value_delimiter = ',', required = true)]
        endpoints: Vec<SocketAddr>,
    },
    /// Answers each request with a few bytes.
    Backend {
        #[arg(long)]
        listen: u16,
        #[arg(long, default_value_t = BackendBehaviour::Answers)]
        behaviour: BackendBehaviour,
        /// Microseconds of work for each request; at most `--workers` are worked on at once.
        #[arg(long, default_value_t = 0)]
        work: u64,
        #[arg(long, default_value_t = 8)]
        workers: usize,
    },
    /// Sends requests at a steady rate until standard input ends, half of them on new connections. Prints what became of
    /// them, and fails if one was not answered with status 200.
    Clients {
        #[arg(long)]
        address: SocketAddr,
        #[arg(long, default_value_t = 1_000)]
        per_second: u32,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum PeerProtocol {
    Http,
    Tcp,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum PeerAlgorithm {
    RoundRobin,
    LeastRequests,
    Adaptive,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BackendBehaviour {
    Answers,
    Hangs,
    Fails,
}

macro_rules! shown_as_values {
    ($($kind:ty),*) => {$(
        impl std::fmt::Display for $kind {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
            }
        }
    )*};
}
shown_as_values!(PeerProtocol, PeerAlgorithm, BackendBehaviour);

pub fn run(arguments: BalancePeerCommand) -> ExitCode {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    task::LocalSet::new().block_on(&runtime, serve(arguments))
}

async fn serve(arguments: BalancePeerCommand) -> ExitCode {
    match arguments {
        BalancePeerCommand::Proxy { listen, mode, algorithm, threads, request_timeout, endpoints } => {
            let mut policy = BalancePolicy {
                mode: match mode {
                    PeerProtocol::Http => BalanceMode::Http,
                    PeerProtocol::Tcp => BalanceMode::Tcp,
                },
                algorithm: match algorithm {
                    PeerAlgorithm::RoundRobin => BalancingAlgorithm::RoundRobin,
                    PeerAlgorithm::LeastRequests => BalancingAlgorithm::LeastRequests,
                    PeerAlgorithm::Adaptive => BalancingAlgorithm::Adaptive,
                },
                ..BalancePolicy::default()
            };
            policy.timeouts.request = Duration::from_millis(request_timeout);
            proxy(listen, threads, policy, &endpoints).await;
        }
        BalancePeerCommand::Backend { listen, behaviour, work, workers } => {
            backend(listen, behaviour, Duration::from_micros(work), workers).await;
        }
        BalancePeerCommand::Clients { address, per_second } => return clients(address, per_second).await,
    }
    ExitCode::SUCCESS
}

async fn clients(address: SocketAddr, per_second: u32) -> ExitCode {
    let (addresses, fresh) = ([address.to_string()], per_second / 2);
    let none = TrafficShape { kept: 0, per_second: 0, fresh_per_second: 0 };
    let began = Instant::now();
    let persistent = TrafficShape { kept: PERSISTENT, per_second: per_second - fresh, ..none };
    let persistent = Traffic::start_with_timeout(&addresses, persistent, OUTAGE_TIMEOUT);
    let new = Traffic::start_with_timeout(
        &addresses,
        TrafficShape { fresh_per_second: fresh, ..none },
        OUTAGE_TIMEOUT,
    );
    task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()))
        .await
        .expect("a thread")
        .expect("standard input");
    let (persistent, new) = (persistent.stop().await, new.stop().await);
    let (answered, seconds) = (persistent.answered + new.answered, began.elapsed().as_secs_f64());
    println!(
        "{answered} requests answered with 200 in {seconds:.1} s, {:.0} a second, {} of them on new connections; the \
         slowest took {:.2} s",
        answered as f64 / seconds,
        new.answered,
        persistent.slowest.max(new.slowest).as_secs_f64()
    );
    let failed = persistent.failed + new.failed;
    if failed > 0 {
        println!("{failed} failed: {:#?}", [persistent.reasons, new.reasons].concat());
    }
    if failed == 0 && answered > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn proxy(listen: u16, threads: usize, policy: BalancePolicy, endpoints: &[SocketAddr]) {
    let config = ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads };
    let (balancer, handle) = Balancer::new(config, CancellationToken::new());
    let running = tokio::spawn(balancer.run());
    let endpoints = endpoints.iter().zip(1..).map(|(at, number)| Endpoint {
        instance: InstanceId::from_random(number),
        host: at.ip().to_string(),
        port: at.port(),
        weight: 100,
        place: None,
    });
    let port = BalancedPort {
        container_port: 80,
        protocol: Protocol::Tcp,
        published: Some(listen),
        endpoints: endpoints.collect(),
    };
    let service = ServiceEndpoints {
        service: ServiceId::from_random(1),
        name: "bench".to_owned(),
        stack: String::new(),
        aliases: Vec::new(),
        address: None,
        policy,
        ports: vec![port],
        routes: Vec::new(),
        route_keys_on_disk: false,
        port_claim: 0,
    };
    let (term, generation, from) = (1, 1, None);
    let update = EndpointsUpdate {
        term,
        generation,
        from,
        services: vec![service],
        refused: Vec::new(),
        removals: Vec::new(),
        labels: None,
    };
    handle.apply(update).await.expect("the balancer runs");
    running.await.expect("the balancer runs");
}

async fn backend(listen: u16, behaviour: BackendBehaviour, work: Duration, workers: usize) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, listen)).await.expect("the port is free");
    let workers = Arc::new(Semaphore::new(workers));
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let _ = stream.set_nodelay(true);
        let workers = Arc::clone(&workers);
        task::spawn_local(async move {
            let service = service_fn(|_: Request<Incoming>| answer(behaviour, work, &workers));
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn answer(
    behaviour: BackendBehaviour,
    work: Duration,
    workers: &Semaphore,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if behaviour == BackendBehaviour::Hangs {
        std::future::pending::<()>().await;
    }
    if !work.is_zero() {
        let _turn = workers.acquire().await;
        time::sleep(work).await; // polls: nothing, this is the work
    }
    let mut response = Response::new(Full::new(Bytes::from_static(&[b'x'; 128])));
    if behaviour == BackendBehaviour::Fails {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(response)
}
