//! The sockets of the name server.
//!
//! Invariant: queries for services are answered immediately, from memory. Forwarded queries are bounded in number and
//! duration. One client cannot delay another, whether by sending data or by stalling.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use hickory_proto::op::ResponseCode;
use skein_agent_balancer::SocketStore;
use skein_agent_core::names::DnsAnswer;
use skein_common::service::Protocol;
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    address_claim::AddressClaim,
    directory::NameDirectory,
    forward,
    wire::{self, DnsQuery, ParsedPacket},
};

/// The maximum number of forwarded queries in flight. Each holds a socket.
const WAITING_MAX: usize = 256;
const STREAMS_MAX: usize = 64;
/// The idle timeout of a TCP connection.
const IDLE: Duration = Duration::from_secs(10);
const LONGEST: usize = 4096;
const STREAM_LIMIT: usize = 65_535;
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The name server's UDP and TCP listeners.
pub(super) struct DnsListener {
    udp: Arc<UdpSocket>,
    tcp: TcpListener,
    responder: Arc<Responder>,
    _claim: AddressClaim,
}

/// The state needed to answer queries.
struct Responder {
    own: Ipv4Addr,
    directory: Arc<NameDirectory>,
    turn: AtomicUsize,
    waiting: Arc<Semaphore>,
}

impl DnsListener {
    pub(super) fn bind_at(
        address: SocketAddr,
        directory: Arc<NameDirectory>,
        store: &SocketStore,
    ) -> io::Result<Self> {
        let mut claim = AddressClaim::new(address, store)?;
        let tcp = TcpListener::from_std(claim.open(Protocol::Tcp, address)?.into())?;
        let udp = Arc::new(UdpSocket::from_std(claim.open(Protocol::Udp, address)?.into())?);
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        let responder =
            Arc::new(Responder { own: ipv4(address), directory, turn: AtomicUsize::new(0), waiting });
        Ok(Self { udp, tcp, responder, _claim: claim })
    }

    pub(super) async fn run(self, stop: CancellationToken) {
        let (tasks, mut buffer) = (TaskTracker::new(), vec![0; LONGEST]);
        let streams = Arc::new(Semaphore::new(STREAMS_MAX));
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                // Errors are ignored, because they refer to earlier responses that could not be delivered.
                received = self.udp.recv_from(&mut buffer) => if let Ok((length, peer)) = received {
                    let packet = buffer.get(..length).unwrap_or_default();
                    self.handle_udp_packet(packet, peer, &tasks, &stop);
                },
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let Ok(place) = Arc::clone(&streams).try_acquire_owned() else { continue };
                        let (responder, stop) = (Arc::clone(&self.responder), stop.clone());
                        tasks.spawn(async move {
                            stop.run_until_cancelled(serve(responder, stream, peer)).await;
                            drop(place);
                        });
                    }
                    Err(_) => time::sleep(ACCEPT_PAUSE).await,
                },
            }
        }
        tasks.close();
        tasks.wait().await;
    }

    fn handle_udp_packet(
        &self,
        packet: &[u8],
        peer: SocketAddr,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) {
        let question = match wire::parse(packet) {
            ParsedPacket::Question(question) => question,
            ParsedPacket::Refused(answer) => return self.send(&answer, peer),
            ParsedPacket::Nothing => return,
        };
        let limit = question.udp_limit();
        if let Some(answer) = self.responder.try_respond_immediately(&question, peer, limit) {
            return self.send(&answer, peer);
        }
        let Ok(place) = Arc::clone(&self.responder.waiting).try_acquire_owned() else {
            return self.send(&question.encode_error(ResponseCode::ServFail).unwrap_or_default(), peer);
        };
        let (responder, udp, packet) = (Arc::clone(&self.responder), Arc::clone(&self.udp), packet.to_vec());
        let stop = stop.clone();
        tasks.spawn(async move {
            let answered = responder.resolve_query(&question, &packet, peer, limit, false);
            if let Some(Some(answer)) = stop.run_until_cancelled(answered).await {
                let _ = udp.send_to(&answer, peer).await;
            }
            drop(place);
        });
    }

    /// If the send buffer is full, the response is dropped, as it could be on the network.
    fn send(&self, answer: &[u8], peer: SocketAddr) {
        if !answer.is_empty() {
            let _ = self.udp.try_send_to(answer, peer);
        }
    }
}

/// The server has only IPv4 sockets.
const fn ipv4(address: SocketAddr) -> Ipv4Addr {
    match address {
        SocketAddr::V4(address) => *address.ip(),
        SocketAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }
}

impl Responder {
    /// Returns the response if it is available without waiting: the name is in our zone, and the client is known.
    fn try_respond_immediately(
        &self,
        question: &DnsQuery,
        peer: SocketAddr,
        limit: usize,
    ) -> Option<Vec<u8>> {
        match self.directory.try_answer(question, ipv4(peer), self.own)? {
            DnsAnswer::NotOurs => None,
            answer => self.encode(question, &answer, peer, limit),
        }
    }

    fn encode(
        &self,
        question: &DnsQuery,
        answer: &DnsAnswer,
        peer: SocketAddr,
        limit: usize,
    ) -> Option<Vec<u8>> {
        let is_ordered = self.directory.routed().starts_with_client(ipv4(peer), &question.name, answer);
        question.encode_answer(answer, if is_ordered { 0 } else { self.turn.fetch_add(1, Relaxed) }, limit)
    }

    async fn resolve_query(
        &self,
        question: &DnsQuery,
        packet: &[u8],
        peer: SocketAddr,
        limit: usize,
        by_tcp: bool,
    ) -> Option<Vec<u8>> {
        match self.directory.answer(question, ipv4(peer), self.own).await {
            Ok(DnsAnswer::NotOurs) => {}
            Ok(answer) => return self.encode(question, &answer, peer, limit),
            Err(code) => return question.encode_error(code),
        }
        let Some(resolvers) = self.directory.resolvers(ipv4(peer), self.own).await else {
            return question.encode_error(ResponseCode::Refused);
        };
        match forward::forward_to_resolvers(&resolvers, packet, by_tcp).await {
            Some(answer) => question.fit_upstream_response(answer, limit),
            None => question.encode_error(ResponseCode::ServFail),
        }
    }
}

async fn serve(responder: Arc<Responder>, mut stream: TcpStream, peer: SocketAddr) {
    while let Ok(Ok(packet)) = time::timeout(IDLE, forward::read(&mut stream)).await {
        let answer = match wire::parse(&packet) {
            ParsedPacket::Question(question) => {
                let Ok(_place) = responder.waiting.acquire().await else { return };
                responder.resolve_query(&question, &packet, peer, STREAM_LIMIT, true).await
            }
            ParsedPacket::Refused(answer) => Some(answer),
            ParsedPacket::Nothing => return,
        };
        let Some(answer) = answer else { return };
        if !matches!(time::timeout(IDLE, forward::write(&mut stream, &answer)).await, Ok(Ok(()))) {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
