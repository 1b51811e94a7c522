//! Decides by the server name (SNI) who terminates a TLS connection.
//!
//! Invariant: no byte is consumed, so either an instance or the balancer can then perform the handshake.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use rustix::net::{RecvFlags, recv};
use rustls::server::Acceptor;
use tokio::{io::Interest, net::TcpStream, time};

use crate::{
    service_port::ServicePort,
    shared_port::{RouteTarget, SharedPort, SharedPortTls},
};

const HELLO_WITHIN: Duration = Duration::from_secs(10);
/// One TLS record.
const MAX_HELLO_BYTES: usize = (16 << 10) + 5;

pub(crate) enum TlsDestination {
    Service(Arc<ServicePort>),
    Balancer,
}

/// Returns `None` if the connection must be closed.
pub(crate) async fn destination(
    stream: &TcpStream,
    client: IpAddr,
    port: &SharedPort,
) -> Option<TlsDestination> {
    let name = server_name(stream).await?;
    let state = port.state();
    match state.routes.find_host(&name) {
        Some(RouteTarget::Passthrough { port, rules }) => {
            rules.admit_client(Some(client)).is_ok().then(|| TlsDestination::Service(Arc::clone(port)))
        }
        _ if matches!(state.tls, SharedPortTls::Off) => None,
        _ => Some(TlsDestination::Balancer),
    }
}

/// Returns an empty name if the client sends none, and `None` if it does not send a valid `ClientHello` in time.
async fn server_name(stream: &TcpStream) -> Option<String> {
    let peeking = async {
        let (mut acceptor, mut seen) = (Acceptor::default(), 0);
        loop {
            let ready = stream.ready(Interest::READABLE).await.ok()?;
            // `WouldBlock` clears the readiness, so that the loop waits for further bytes.
            match stream.try_io(Interest::READABLE, || peek(stream, &mut acceptor, &mut seen)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !ready.is_read_closed() => {}
                name => return name.ok(),
            }
        }
    };
    time::timeout(HELLO_WITHIN, peeking).await.ok()?
}

fn peek(stream: &TcpStream, acceptor: &mut Acceptor, seen: &mut usize) -> io::Result<String> {
    let mut buffer = vec![0; MAX_HELLO_BYTES];
    let (length, _) = recv(stream, &mut buffer[..], RecvFlags::PEEK)?;
    let mut new = buffer.get(*seen..length).unwrap_or_default();
    *seen = length;
    while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok(accepted.client_hello().server_name().unwrap_or_default().to_owned());
        }
    }
    Err(if length < MAX_HELLO_BYTES { io::ErrorKind::WouldBlock } else { io::ErrorKind::InvalidData }.into())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rustls::{ClientConfig, ClientConnection, RootCertStore, crypto::ring};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_hello_may_be_split_or_cut_anywhere() {
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty());
        let client =
            ClientConnection::new(Arc::new(config.with_no_client_auth()), "a.example".try_into().unwrap());
        let mut hello = Vec::new();
        client.unwrap().write_tls(&mut hello).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for split in 1..hello.len() {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            client.write_all(&hello[..split]).await.unwrap();
            server.readable().await.unwrap();
            let mut name = Box::pin(server_name(&server));
            assert_eq!(name.as_mut().now_or_never(), None);
            let end = if split % 3 == 0 { split } else { hello.len() };
            client.write_all(&hello[split..end]).await.unwrap();
            drop(client);
            assert_eq!(name.await.as_deref(), (end > split).then_some("a.example"));
            let mut unread = Vec::new();
            server.read_to_end(&mut unread).await.unwrap();
            assert_eq!(unread, hello[..end]);
        }
    }
}
