//! Every DNS query gets a valid response that matches it and fits its size limit. Other packets get none.
//!
//! Input: the number of records in the answer, the length of the query, the query, and an upstream server's response.

#[path = "../../../../agent/src/network/names/wire.rs"]
#[allow(dead_code)]
mod wire;

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
};
use skein_agent_core::names::{DnsAnswer, DnsRecord, ServiceZone};

use self::wire::{DnsQuery, ParsedPacket};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (name, kind) in [
        (".", RecordType::NS),
        ("Web.", RecordType::HTTPS),
        ("_80._tcp.a.tasks.web.shop.", RecordType::SRV),
        ("2.0.254.10.in-addr.arpa.", RecordType::PTR),
    ] {
        for (count, edns) in [(1, None), (3, Some(Edns::new())), (20, None), (20, Some(Edns::new()))] {
            let mut query = Message::new(7, MessageType::Query, OpCode::Query);
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind)).edns = edns;
            let packet = query.to_vec().unwrap();
            let ParsedPacket::Question(query) = wire::parse(&packet) else { unreachable!() };
            let upstream = query.encode_answer(&records(count), 0, 4096).unwrap();
            seeds.push([vec![count, packet.len().try_into().unwrap()], packet, upstream].concat());
        }
    }
    seeds
}

fn records(count: u8) -> DnsAnswer {
    let record = |number| match (number % 3, [10, 0, 0, number].into(), format!("{number}.tasks.web")) {
        (0, address, _) => DnsRecord::Address(address),
        (1, address, target) => DnsRecord::Port { port: 80, target, address },
        (_, _, name) => DnsRecord::Name(name),
    };
    DnsAnswer::Facts((0..count).map(record).collect())
}

pub(crate) fn check(input: &[u8]) -> Option<()> {
    let (&[count, length], rest) = input.split_first_chunk()?;
    let (packet, upstream) =
        if length == 0 { (rest, &[][..]) } else { rest.split_at_checked(length.into())? };
    let parsed = wire::parse(packet);
    assert_eq!(matches!(parsed, ParsedPacket::Nothing), packet.len() < 12 || packet[2] & 0x80 != 0);
    match parsed {
        ParsedPacket::Nothing => return None,
        ParsedPacket::Refused(response) => {
            assert_ne!(decode(packet, &response, 512).metadata.response_code, ResponseCode::NoError);
            return None;
        }
        ParsedPacket::Question(query) => {
            check_own_responses(packet, &query, count % 64);
            check_upstream_response(packet, &query, upstream);
        }
    }
    Some(())
}

fn check_own_responses(packet: &[u8], query: &DnsQuery, count: u8) {
    let (sent, limit) = (Message::from_vec(packet).unwrap(), query.udp_limit());
    let unknown = ServiceZone::default().answer(Some("shop"), &query.name, query.kind);
    for (response, count) in [
        (query.encode_answer(&records(count), packet[0].into(), limit), count),
        (query.encode_answer(&unknown, 0, limit), 0),
        (query.encode_error(ResponseCode::ServFail), 0),
    ] {
        let response = response.expect("a response");
        assert!(wire::is_answer(packet, &response), "an upstream response would be ignored: {sent:?}");
        let response = decode(packet, &response, limit);
        assert_eq!((&response.queries, response.edns.is_some()), (&sent.queries, sent.edns.is_some()));
        assert!(response.metadata.truncation || response.answers.len() == usize::from(count));
    }
}

fn check_upstream_response(packet: &[u8], query: &DnsQuery, upstream: &[u8]) {
    if !wire::is_answer(packet, upstream) {
        return;
    }
    let is_failure = wire::is_failure(upstream);
    if let Ok(response) = Message::from_vec(upstream) {
        let sent = Message::from_vec(packet).unwrap();
        assert!(
            response.queries.is_empty() || response.queries[0] == sent.queries[0],
            "{sent:?} {response:?}"
        );
        assert!(is_failure || matches!(response.metadata.response_code.low(), 0 | 3));
    }
    let fitted = query.fit_upstream_response(upstream.to_vec(), query.udp_limit()).expect("a response");
    if upstream.len() <= query.udp_limit() {
        assert_eq!(fitted, upstream);
    } else {
        decode(packet, &fitted, query.udp_limit());
    }
}

#[track_caller]
fn decode(query: &[u8], response: &[u8], limit: usize) -> Message {
    assert!(response.len() <= limit && response[..2] == query[..2]);
    assert!(matches!(wire::parse(response), ParsedPacket::Nothing), "two servers would loop");
    Message::from_vec(response).expect("a valid response")
}
