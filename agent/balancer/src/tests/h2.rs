//! Tests of HTTP/2 and gRPC, with a tonic client and a tonic server.

use std::{
    net::Ipv4Addr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{Request, Response as HttpResponse, body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skein_common::service::{BalancePolicy, BalancingAlgorithm, UpstreamProtocol};
use skein_proto::v1::{
    self,
    agent_service_client::AgentServiceClient,
    agent_service_server::{AgentService, AgentServiceServer},
};
use tokio::{io::AsyncWriteExt, net::TcpListener, sync::mpsc};
use tokio_stream::{
    Stream, StreamExt,
    wrappers::{ReceiverStream, TcpListenerStream},
};
use tonic::{
    Code, Request as Call, Response, Status, Streaming,
    transport::{Channel, Endpoint, Server},
};

use super::{TestBalancer, TestEndpoint, http};

/// Responds with its number, counts calls and echoes streams.
struct EchoService {
    number: u64,
    calls: Arc<AtomicU64>,
}

type GrpcResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl AgentService for EchoService {
    type SessionStream = GrpcResponseStream<v1::SessionResponse>;
    type ServeExecStream = GrpcResponseStream<v1::ServeExecResponse>;
    type ServeVolumeTaskStream = GrpcResponseStream<v1::ServeVolumeTaskResponse>;

    async fn session(
        &self,
        _: Call<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn arbitrate_mirror(
        &self,
        _: Call<v1::ArbitrateMirrorRequest>,
    ) -> Result<Response<v1::ArbitrateMirrorResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    /// Client streaming.
    async fn push_logs(
        &self,
        call: Call<Streaming<v1::PushLogsRequest>>,
    ) -> Result<Response<v1::PushLogsResponse>, Status> {
        let mut stream = call.into_inner();
        while stream.message().await?.is_some() {
            self.calls.fetch_add(1, SeqCst);
        }
        Ok(Response::new(v1::PushLogsResponse {}))
    }

    /// Unary.
    type ServeImageTasksStream = Streaming<v1::ServeImageTasksResponse>;

    async fn serve_image_tasks(
        &self,
        _: Call<Streaming<v1::ServeImageTasksRequest>>,
    ) -> Result<Response<Self::ServeImageTasksStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    type ServeLogsStream = Streaming<v1::ServeLogsResponse>;

    async fn serve_logs(
        &self,
        _: Call<Streaming<v1::ServeLogsRequest>>,
    ) -> Result<Response<Self::ServeLogsStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    type ServeLogImportStream = Streaming<v1::ServeLogImportResponse>;

    async fn serve_log_import(
        &self,
        _: Call<Streaming<v1::ServeLogImportRequest>>,
    ) -> Result<Response<Self::ServeLogImportStream>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn fetch_image(
        &self,
        _: Call<v1::FetchImageRequest>,
    ) -> Result<Response<v1::FetchImageResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn fetch_config(
        &self,
        call: Call<v1::FetchConfigRequest>,
    ) -> Result<Response<v1::FetchConfigResponse>, Status> {
        self.calls.fetch_add(1, SeqCst);
        match call.into_inner().node_id.as_str() {
            "fail" => Err(Status::data_loss("as asked")),
            _ => Ok(Response::new(v1::FetchConfigResponse { content: self.number.to_string().into() })),
        }
    }

    /// Bidirectional streaming: one response per message.
    async fn serve_exec(
        &self,
        call: Call<Streaming<v1::ServeExecRequest>>,
    ) -> Result<Response<Self::ServeExecStream>, Status> {
        self.calls.fetch_add(1, SeqCst);
        let answers = call.into_inner().map(|message| message.map(|_| v1::ServeExecResponse::default()));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn serve_volume_task(
        &self,
        _: Call<Streaming<v1::ServeVolumeTaskRequest>>,
    ) -> Result<Response<Self::ServeVolumeTaskStream>, Status> {
        Err(Status::unimplemented("not here"))
    }
}

/// A tonic server behind the balancer.
async fn grpc(number: u64) -> (TestEndpoint, Arc<AtomicU64>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let endpoint = TestEndpoint::at(number, listener.local_addr().unwrap());
    let calls = Arc::<AtomicU64>::default();
    let service = AgentServiceServer::new(EchoService { number, calls: Arc::clone(&calls) });
    let server = Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(server);
    (endpoint, calls)
}

fn h2c() -> BalancePolicy {
    BalancePolicy { upstream: UpstreamProtocol::H2c, algorithm: BalancingAlgorithm::RoundRobin, ..http() }
}

async fn client(rig: &TestBalancer) -> AgentServiceClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", rig.port)).unwrap();
    AgentServiceClient::new(endpoint.connect().await.unwrap())
}

async fn who(client: &mut AgentServiceClient<Channel>) -> Result<String, Status> {
    let answer = client.fetch_config(v1::FetchConfigRequest::default()).await?;
    Ok(String::from_utf8_lossy(&answer.into_inner().content).into_owned())
}

#[tokio::test]
async fn calls_on_one_connection_are_balanced_across_instances() {
    let ((one, first), (two, second)) = (grpc(1).await, grpc(2).await);
    let rig = TestBalancer::start(h2c(), &[&one, &two]).await;
    let mut client = client(&rig).await;
    for _ in 0..10 {
        who(&mut client).await.unwrap();
    }
    assert_eq!((first.load(SeqCst), second.load(SeqCst)), (5, 5));
    // More concurrent calls than one connection to an instance can carry.
    let calls: Vec<_> = (0..300)
        .map(|_| {
            let mut client = client.clone();
            tokio::spawn(async move { who(&mut client).await })
        })
        .collect();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    assert_eq!((first.load(SeqCst), second.load(SeqCst)), (155, 155));
    let failed =
        client.fetch_config(v1::FetchConfigRequest { node_id: "fail".into(), ..Default::default() }).await;
    let failed = failed.unwrap_err();
    assert_eq!((failed.code(), failed.message()), (Code::DataLoss, "as asked"), "an instance's own answer");
    rig.stop().await;
}

#[tokio::test]
async fn bidirectional_streams_are_proxied_and_delay_a_drain() {
    let ((one, first), (two, _)) = (grpc(1).await, grpc(2).await);
    let mut rig = TestBalancer::start(h2c(), &[&one]).await;
    let mut client = client(&rig).await;
    let parts = (0..50).map(|_| v1::PushLogsRequest::default()).collect::<Vec<_>>();
    client.push_logs(tokio_stream::iter(parts)).await.unwrap();
    assert_eq!(first.load(SeqCst), 50);

    let (messages, outgoing) = mpsc::channel(1);
    messages.send(v1::ServeExecRequest::default()).await.unwrap();
    let mut stream = client.serve_exec(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().is_some());
    // Its instance is removed: new calls go to another one, the stream continues, and the leader learns that the
    // instance is busy.
    let mut applied = rig.handle.begin_session().await;
    rig.serve(&[&two]).await;
    assert_eq!(who(&mut client).await.unwrap(), "2");
    assert_eq!(applied.wait_for(|now| now.generation == 2).await.unwrap().busy, [one.instance]);
    for _ in 0..20 {
        messages.send(v1::ServeExecRequest::default()).await.unwrap();
        assert!(stream.message().await.unwrap().is_some());
    }
    drop(messages);
    assert!(stream.message().await.unwrap().is_none(), "the end of the stream passes, with its status");
    applied.wait_for(|now| now.busy.is_empty()).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn cancelled_request_releases_its_instance() {
    let (one, two) = (TestEndpoint::start(1).await, TestEndpoint::start_h2(2).await);
    let mut rig = TestBalancer::start(http(), &[&one]).await;
    let mut applied = rig.handle.begin_session().await;
    let mut sender = http2(rig.port).await;
    for (endpoint, upstream) in [(&one, UpstreamProtocol::Http1), (&two, UpstreamProtocol::H2c)] {
        rig.policy.upstream = upstream;
        rig.serve(&[endpoint]).await;
        let asking = tokio::spawn(sender.send_request(request("/hang")));
        while endpoint.served() == 0 {
            tokio::task::yield_now().await;
        }
        rig.serve(&[]).await;
        let generation = rig.generation;
        let now = applied.wait_for(|now| now.generation == generation).await.unwrap().clone();
        assert_eq!(now.busy, [endpoint.instance]);
        asking.abort();
        applied.wait_for(|now| now.busy.is_empty()).await.unwrap();
    }
    rig.stop().await;
}

#[tokio::test]
async fn call_without_instances_gets_a_grpc_status() {
    let (one, _) = grpc(1).await;
    let mut policy = h2c();
    policy.timeouts.connect = std::time::Duration::from_millis(50);
    let mut rig = TestBalancer::start(policy, &[]).await;
    let mut client = client(&rig).await;
    let refused = who(&mut client).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "skein: web: no instance is ready"));
    rig.serve(&[&one]).await;
    assert_eq!(who(&mut client).await.unwrap(), "1", "on the same connection");
    rig.stop().await;
}

pub(super) type Sender = http2::SendRequest<Empty<Bytes>>;

pub(super) async fn http2(port: u16) -> Sender {
    let stream = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn get(sender: &mut Sender, request: Request<Empty<Bytes>>) -> (u16, String) {
    let answer: HttpResponse<Incoming> = sender.send_request(request).await.unwrap();
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

pub(super) fn request(path: &str) -> Request<Empty<Bytes>> {
    Request::get(format!("http://shop.example{path}")).body(Empty::new()).unwrap()
}

#[tokio::test]
async fn client_and_instance_may_use_different_http_versions() {
    let (one, two) = (TestEndpoint::start(1).await, TestEndpoint::start_h2(2).await);
    let mut rig = TestBalancer::start(http(), &[&one]).await;
    let mut sender = http2(rig.port).await;
    let mut asked = request("/headers");
    asked.headers_mut().append("cookie", "a=1".parse().unwrap());
    asked.headers_mut().append("cookie", "b=2".parse().unwrap());
    asked.headers_mut().append("te", "trailers".parse().unwrap());
    let (status, headers) = get(&mut sender, asked).await;
    assert_eq!(status, 200);
    for expected in [
        "host: shop.example\n",
        "x-forwarded-host: shop.example\n",
        "cookie: a=1; b=2\n",
        "x-forwarded-for: 127.0.0.1\n",
    ] {
        assert!(headers.contains(expected), "{expected:?} is missing in\n{headers}");
    }
    assert!(!headers.contains("te: "), "{headers}");

    rig.policy.upstream = UpstreamProtocol::H2c;
    rig.serve(&[&two]).await;
    let (status, headers) = rig.get("/headers").await;
    assert_eq!(status, 200);
    assert!(headers.contains("x-forwarded-host: web\n") && !headers.contains("\nhost: "), "{headers}");
    assert_eq!(get(&mut sender, request("/who")).await, (200, "2".to_owned()));
    let body = "x".repeat(300_000);
    let post = format!(
        "POST /echo HTTP/1.1\r\nhost: web\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let (status, echoed) = rig.send_raw_request(&post).await;
    assert_eq!((status, echoed.matches('x').count()), (200, body.len()));
    rig.stop().await;
}

/// All of them share one connection to the instance.
#[tokio::test]
async fn stalled_clients_do_not_block_other_clients() {
    let one = TestEndpoint::start_h2(1).await;
    let rig = TestBalancer::start(h2c(), &[&one]).await;
    let mut silent = Vec::new();
    for _ in 0..8 {
        let mut stream = rig.connect().await;
        stream.write_all(b"GET /large HTTP/1.1\r\nhost: web\r\n\r\n").await.unwrap();
        silent.push(stream);
    }
    let mut other = http2(rig.port).await;
    // When all buffers are full, only these responses arrive.
    let (mut known, mut still) = (0, 0);
    while still < 200 {
        assert_eq!(get(&mut other, request("/who")).await, (200, "1".to_owned()));
        let sent = rig.handle.meter().read()[0].instances[0].counts.bytes_out;
        still = if sent == known + 1 { still + 1 } else { 0 };
        known = sent;
    }
    rig.stop().await;
}

#[tokio::test]
async fn stream_reset_flood_does_not_affect_other_clients() {
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    for _ in 0..3 {
        let mut sender = http2(rig.port).await;
        for _ in 0..2_000 {
            if sender.ready().await.is_err() {
                break;
            }
            drop(sender.send_request(request("/hang")));
            tokio::task::yield_now().await;
        }
    }
    let mut other = http2(rig.port).await;
    assert_eq!(get(&mut other, request("/who")).await, (200, "1".to_owned()));
    assert_eq!(rig.get("/who").await, (200, "1".to_owned()));
    rig.stop().await;
}

#[tokio::test]
async fn closed_port_sends_goaway_and_finishes_open_streams() {
    let ((one, _), (two, _)) = (grpc(1).await, grpc(2).await);
    let mut rig = TestBalancer::start(h2c(), &[&one]).await;
    let mut client = client(&rig).await;
    let (messages, outgoing) = mpsc::channel(1);
    messages.send(v1::ServeExecRequest::default()).await.unwrap();
    let mut stream = client.serve_exec(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().is_some());
    let port = rig.port;
    let mut nothing = rig.update(&[]);
    nothing.services.clear();
    rig.handle.apply_fully(nothing).await.unwrap();
    // GOAWAY: the open stream runs to completion, but a new call needs another connection.
    for _ in 0..5 {
        messages.send(v1::ServeExecRequest::default()).await.unwrap();
        assert!(stream.message().await.unwrap().is_some());
    }
    drop(messages);
    assert!(stream.message().await.unwrap().is_none());
    rig.serve(&[&two]).await;
    assert_eq!(rig.port, port);
    let again = async {
        loop {
            if let Ok(number) = who(&mut client).await {
                return number;
            }
            tokio::task::yield_now().await;
        }
    };
    let number = tokio::time::timeout(std::time::Duration::from_secs(20), again).await.unwrap();
    assert_eq!(number, "2", "the same client goes on");
    rig.stop().await;
}

/// RFC 8441: a client that is not told that WebSockets over HTTP/2 are supported uses HTTP/1.1.
#[tokio::test]
async fn extended_connect_is_not_advertised() {
    use tokio::io::AsyncReadExt;
    const SETTINGS: u8 = 4;
    const ENABLE_CONNECT_PROTOCOL: u16 = 8;
    let one = TestEndpoint::start(1).await;
    let rig = TestBalancer::start(http(), &[&one]).await;
    let mut stream = rig.connect().await;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(head[3], SETTINGS);
    let mut settings = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
    stream.read_exact(&mut settings).await.unwrap();
    let offered =
        settings.chunks(6).any(|entry| u16::from_be_bytes([entry[0], entry[1]]) == ENABLE_CONNECT_PROTOCOL);
    assert!(!offered, "{settings:?}");
    let mut sender = http2(rig.port).await;
    let connect = Request::connect("shop.example:80").body(Empty::new()).unwrap();
    let refused: HttpResponse<Incoming> = sender.send_request(connect).await.unwrap();
    assert_eq!(refused.status(), 405);
    rig.stop().await;
}

#[tokio::test]
async fn instance_that_does_not_speak_http2_is_reported_as_invalid() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let rig = TestBalancer::start(h2c(), &[&TestEndpoint::at(1, listener.local_addr().unwrap())]).await;
    let instance = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        super::http1::read_through(&mut stream, "#").await;
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        stream
    };
    let request = "POST / HTTP/1.0\r\ncontent-length: 1\r\n\r\n#";
    let ((status, text), _stream) = tokio::join!(rig.send_raw_request(request), instance);
    assert!(status == 502 && text.contains("response is invalid"), "{text}");
    rig.stop().await;
}
