//! Tests of idle connections, and of the frames sent on an idle HTTP/2 connection.

use std::net::Ipv4Addr;

use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::LocalSet,
};

use super::*;

const IS_HARMLESS: bool = true;

fn plain(address: SocketAddr) -> Destination {
    Destination { address, is_h2: false, server_name: None }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Returns a connection that has been idle for this long, and the server's side of it.
async fn idle(
    pool: &ConnectionPool,
    (listener, address): &(TcpListener, SocketAddr),
    time: Duration,
) -> TcpStream {
    let to = plain(*address);
    let (connected, accepted) = tokio::join!(connect_http1(&to), listener.accept());
    pool.return_connection(*address, connected.unwrap_or_else(|_| panic!("no connection")));
    let mut idle = pool.idle.borrow_mut();
    let (_, since) = idle.get_mut(address).unwrap().waiting.last_mut().unwrap();
    *since -= time;
    accepted.unwrap().0
}

#[tokio::test]
async fn non_retryable_request_does_not_reuse_a_long_idle_connection() {
    let (pool, server) = (ConnectionPool::default(), listen().await);
    let _old = idle(&pool, &server, Duration::from_secs(2)).await;
    assert!(pool.take(&plain(server.1), !IS_HARMLESS).is_none());
    assert!(pool.take(&plain(server.1), IS_HARMLESS).is_some());
    let _old = idle(&pool, &server, Duration::from_secs(2)).await;
    let _new = idle(&pool, &server, Duration::ZERO).await;
    assert!(pool.take(&plain(server.1), !IS_HARMLESS).is_some());
    assert!(pool.take(&plain(server.1), !IS_HARMLESS).is_none());
}

#[tokio::test]
async fn pool_learns_the_server_idle_timeout() {
    let (pool, server) = (ConnectionPool::default(), listen().await);
    let time = Duration::from_millis(400);
    let closed = idle(&pool, &server, time).await;
    drop(closed);
    while !pool.idle.borrow()[&server.1].waiting.is_empty() {
        // Closing a connection takes a moment to reach the peer, even on the same machine.
        tokio::task::yield_now().await;
        pool.sweep(Instant::now());
    }
    let _young = idle(&pool, &server, time).await;
    assert!(pool.take(&plain(server.1), !IS_HARMLESS).is_none(), "the server would be about to close it");
    // No connection was used for a long time, so the address may now belong to another server.
    pool.idle.borrow_mut().get_mut(&server.1).unwrap().waiting.clear();
    pool.sweep(Instant::now() + KNOWN_FOR);
    assert!(pool.idle.borrow().is_empty());
}

#[tokio::test]
async fn returned_connection_is_used_while_the_accept_queue_is_full() {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
    // One connection can wait to be accepted, and the kernel drops the others.
    socket.listen(0).unwrap();
    socket.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(socket.into()).unwrap();
    let (address, pool) = (listener.local_addr().unwrap(), Rc::<ConnectionPool>::default());
    let to = plain(address);
    let (busy, _accepted) = tokio::join!(connect_http1(&to), listener.accept());
    let _fills_the_queue = TcpStream::connect(address).await.unwrap();
    let limit = Duration::from_secs(5);
    let tasks = LocalSet::new();
    let connecting = tasks.run_until(pool.connect(&to, !IS_HARMLESS, limit));
    let busy = busy.unwrap_or_else(|_| panic!("no connection"));
    let (connected, ()) = tokio::join!(connecting, async { pool.return_connection(address, busy) });
    assert!(connected.is_ok(), "it has waited for {limit:?}");
    assert!(pool.take(&plain(address), IS_HARMLESS).is_none(), "the connection is in use");

    let _frees_the_queue = listener.accept().await.unwrap();
    tasks.await;
    assert!(pool.take(&to, IS_HARMLESS).is_some(), "the new connection was not abandoned");
}

/// Returns the types of all frames up to the first that begins a request.
async fn kinds(stream: &mut TcpStream) -> Vec<u8> {
    const HEADERS: u8 = 1;
    let mut kinds = Vec::new();
    while kinds.last() != Some(&HEADERS) {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        let length = usize::from(head[1]) << 8 | usize::from(head[2]);
        stream.read_exact(&mut vec![0; length]).await.unwrap();
        kinds.push(head[3]);
    }
    kinds
}

#[tokio::test]
async fn idle_http2_stream_gets_no_keep_alive_pings() {
    const PING: u8 = 6;
    let request = || {
        let mut request = Request::new(RequestBody::Empty);
        (*request.uri_mut(), *request.version_mut()) =
            ("http://web/".parse().unwrap(), hyper::Version::HTTP_2);
        request
    };
    let calls = async {
        let (listener, address) = listen().await;
        let to = Destination { is_h2: true, ..plain(address) };
        let (connected, accepted) = tokio::join!(connect_http2(&to), listener.accept());
        let mut sender = connected.unwrap_or_else(|_| panic!("no connection"));
        let mut server = accepted.unwrap().0;
        server.read_exact(&mut [0; 24]).await.unwrap();
        server.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
        let first = task::spawn_local(sender.send_request(request()));
        kinds(&mut server).await;
        time::pause();
        // In steps, so that every timer fires.
        for _ in 0..360 {
            time::advance(Duration::from_secs(10)).await;
            task::yield_now().await;
        }
        time::resume();
        let second = task::spawn_local(sender.send_request(request()));
        let kinds = kinds(&mut server).await;
        assert!(!kinds.contains(&PING), "gRPC servers end connections for it: {kinds:?}");
        first.abort();
        second.abort();
    };
    LocalSet::new().run_until(calls).await;
}
