//! Decodes DNS queries and encodes DNS responses.
//!
//! Invariant: arbitrary input produces either a response with a response code, or no response. Only queries are
//! answered, so two servers cannot get into a response loop.

use std::{collections::HashSet, net::IpAddr};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA, PTR, SRV},
    },
    serialize::binary::{BinEncodable, BinEncoder},
};
use skein_agent_core::names::{DnsAnswer, DnsRecord, ZoneQueryType};

/// Short, because instance addresses change. Service addresses are stable.
const TTL_SECONDS: u32 = 2;
/// The size of the DNS header.
const HEADER: usize = 12;
/// Longer packets could be fragmented (RFC 9715).
const UDP_MAX: u16 = 1232;
const UDP_MIN: u16 = 512;
const TRUNCATED: u8 = 0x02;
/// An OPT record without options (RFC 6891, 6.1.2).
const OPT_BYTES: usize = 11;
/// The size of an address record with a compressed name.
const SHORTEST_RECORD: usize = 16;

/// A DNS query to answer.
#[derive(Debug)]
pub(super) struct DnsQuery {
    message: Message,
    query: Query,
    /// Lowercase, without the trailing dot.
    pub(super) name: String,
    pub(super) kind: ZoneQueryType,
}

/// The result of parsing a packet.
#[derive(Debug)]
pub(super) enum ParsedPacket {
    Question(Box<DnsQuery>),
    /// Respond with this packet, without looking up a name.
    Refused(Vec<u8>),
    /// The packet is not a query.
    Nothing,
}

pub(super) fn parse(packet: &[u8]) -> ParsedPacket {
    let Some(&[high, low, flags]) = packet.get(..3) else { return ParsedPacket::Nothing };
    if packet.len() < HEADER || flags & 0x80 != 0 {
        return ParsedPacket::Nothing;
    }
    let op_code = OpCode::from_u8((flags >> 3) & 0x0f);
    let id = u16::from_be_bytes([high, low]);
    let refuse = |code| {
        encode(&Message::error_msg(id, op_code, code)).map_or(ParsedPacket::Nothing, ParsedPacket::Refused)
    };
    if op_code != OpCode::Query {
        return refuse(ResponseCode::NotImp);
    }
    let Ok(message) = Message::from_vec(packet) else { return refuse(ResponseCode::FormErr) };
    let [query] = message.queries.as_slice() else { return refuse(ResponseCode::FormErr) };
    // A compression pointer in the first name can only point into the header, which forwarding changes.
    if question_end(packet).is_none() {
        return refuse(ResponseCode::FormErr);
    }
    let is_transfer = matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR);
    if is_transfer || !matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) {
        return refuse(ResponseCode::Refused);
    }
    let mut name = query.name().to_ascii().to_ascii_lowercase();
    if name.ends_with('.') {
        name.pop();
    }
    let (query, kind) = (query.clone(), kind(query.query_type()));
    let question = DnsQuery { message, query, name, kind };
    if question.message.version() > 0 {
        return question
            .encode_error(ResponseCode::BADVERS)
            .map_or(ParsedPacket::Nothing, ParsedPacket::Refused);
    }
    ParsedPacket::Question(Box::new(question))
}

fn kind(asked: RecordType) -> ZoneQueryType {
    match asked {
        RecordType::A => ZoneQueryType::A,
        RecordType::AAAA => ZoneQueryType::Aaaa,
        RecordType::SRV => ZoneQueryType::Srv,
        RecordType::PTR => ZoneQueryType::Ptr,
        RecordType::ANY => ZoneQueryType::Any,
        RecordType::NS | RecordType::SOA | RecordType::DS | RecordType::DNSKEY => ZoneQueryType::Other,
        RecordType::TXT => ZoneQueryType::Txt,
        // This includes MX: an empty answer makes a mail server deliver to the container itself (RFC 5321, 5.1).
        _ => ZoneQueryType::Nothing,
    }
}

impl DnsQuery {
    /// The longest packet that the client accepts over UDP.
    pub(super) fn udp_limit(&self) -> usize {
        self.message.max_payload().clamp(UDP_MIN, UDP_MAX).into()
    }

    /// `turn` determines which of several records comes first. If not all of them fit, the response contains as many as
    /// possible and is marked as truncated. Some C libraries use those records and never retry over TCP.
    pub(super) fn encode_answer(&self, answer: &DnsAnswer, turn: usize, limit: usize) -> Option<Vec<u8>> {
        let mut reply = self.reply();
        reply.metadata.authoritative = true;
        match answer {
            DnsAnswer::Facts(facts) => {
                let start = turn.checked_rem(facts.len()).unwrap_or_default();
                let (first, last) = facts.split_at(start);
                let (may_fit, mut targets) = (limit / SHORTEST_RECORD + 1, HashSet::new());
                for fact in last.iter().chain(first).take(may_fit) {
                    self.add(&mut reply, fact, &mut targets);
                }
            }
            DnsAnswer::NoSuchName => reply.metadata.response_code = ResponseCode::NXDomain,
            DnsAnswer::NotOurs => reply.metadata.response_code = ResponseCode::Refused,
        }
        encode_within(reply, limit)
    }

    /// Returns as much of an upstream server's response as fits.
    pub(super) fn fit_upstream_response(&self, answer: Vec<u8>, limit: usize) -> Option<Vec<u8>> {
        if answer.len() <= limit {
            return Some(answer);
        }
        let shortened = Message::from_vec(&answer).ok().and_then(|mut answer| {
            answer.edns = self.reply().edns;
            encode_within(answer, limit)
        });
        shortened.or_else(|| encode_within(self.reply().truncate(), limit))
    }

    pub(super) fn encode_error(&self, code: ResponseCode) -> Option<Vec<u8>> {
        let mut reply = self.reply();
        reply.metadata.response_code = code;
        if let Some(edns) = &mut reply.edns {
            edns.set_rcode_high(code.high());
        }
        encode(&reply)
    }

    /// `targets` holds the SRV targets whose addresses are already in the additional section.
    fn add<'a>(&self, reply: &mut Message, fact: &'a DnsRecord, targets: &mut HashSet<&'a str>) {
        let own = self.query.name().clone();
        match fact {
            DnsRecord::Address(address) => {
                reply.add_answer(Record::from_rdata(own, TTL_SECONDS, RData::A(A(*address))));
            }
            DnsRecord::Ipv6Address(address) => {
                reply.add_answer(Record::from_rdata(own, TTL_SECONDS, RData::AAAA(AAAA(*address))));
            }
            DnsRecord::Name(name) => {
                let Ok(mut name) = Name::from_ascii(name) else { return };
                name.set_fqdn(true);
                reply.add_answer(Record::from_rdata(own, TTL_SECONDS, RData::PTR(PTR(name))));
            }
            DnsRecord::Port { port, target: named, address } => {
                let Ok(mut target) = Name::from_ascii(named) else { return };
                target.set_fqdn(true);
                let port = RData::SRV(SRV::new(0, 1, *port, target.clone()));
                reply.add_answer(Record::from_rdata(own, TTL_SECONDS, port));
                if targets.insert(named) {
                    reply.add_additional(Record::from_rdata(target, TTL_SECONDS, RData::A(A(*address))));
                }
            }
        }
    }

    fn reply(&self) -> Message {
        let asked = &self.message.metadata;
        let mut reply = Message::new(asked.id, MessageType::Response, OpCode::Query);
        reply.metadata.recursion_desired = asked.recursion_desired;
        reply.metadata.recursion_available = true;
        // RFC 4035, 3.2.2.
        reply.metadata.checking_disabled = asked.checking_disabled;
        reply.add_query(self.query.clone());
        if let Some(asked) = &self.message.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_MAX);
            // RFC 3225, 3.
            edns.set_dnssec_ok(asked.flags().dnssec_ok);
            reply.set_edns(edns);
        }
        reply
    }
}

fn encode(message: &Message) -> Option<Vec<u8>> {
    message.to_vec().ok()
}

/// Encodes as many whole records as fit into `limit` bytes, and sets the truncation flag if any are omitted.
fn encode_within(mut message: Message, limit: usize) -> Option<Vec<u8>> {
    let packet = encode(&message)?;
    let is_whole = packet.get(2)? & TRUNCATED == 0 || message.metadata.truncation;
    if packet.len() <= limit && is_whole {
        return Some(packet);
    }
    // The response to a query with an OPT record must have one (RFC 6891, 6.1.1), even if the packet is full.
    let edns = message.edns.take();
    message.authorities.clear();
    message.additionals.clear();
    message.metadata.truncation = true;
    let mut packet = Vec::with_capacity(limit);
    let mut encoder = BinEncoder::new(&mut packet);
    encoder.set_max_size(u16::try_from(limit.saturating_sub(OPT_BYTES)).ok()?);
    message.emit(&mut encoder).ok()?;
    let length = encoder.offset();
    packet.truncate(length);
    if let Some(edns) = edns {
        packet.extend(Record::from(&edns).to_bytes().ok()?);
        packet.get_mut(10..HEADER)?.copy_from_slice(&1_u16.to_be_bytes());
    }
    Some(packet)
}

/// Whether another resolver may know the answer, because this one failed, refused the query, or does not support it. As
/// in the C library, this also applies to a server that returns an empty answer, is not authoritative and does not
/// offer recursion.
pub(super) fn is_failure(answer: &[u8]) -> bool {
    let Some(&[flags, codes]) = answer.get(2..4) else { return true };
    let (is_authoritative, can_recurse, code) = (flags & 0x04 != 0, codes & 0x80 != 0, codes & 0x0f);
    let counts = answer.get(6..HEADER).unwrap_or_default();
    let is_empty = counts.get(..2) == Some(&[0, 0]) && counts.get(4..) == Some(&[0, 0]);
    match ResponseCode::from(0, code) {
        ResponseCode::NoError => is_empty && !is_authoritative && !can_recurse,
        ResponseCode::NXDomain => false,
        _ => true,
    }
}

/// Returns the end offset of the packet's question, if it has an uncompressed one.
pub(super) fn question_end(packet: &[u8]) -> Option<usize> {
    let mut at = HEADER;
    loop {
        match *packet.get(at)? {
            0 => break,
            length if length < 64 => at += usize::from(length) + 1,
            _ => return None,
        }
    }
    let end = at + 5;
    (packet.len() >= end).then_some(end)
}

/// Whether `answer` matches `question` by id, name, type and class. A server that could not parse the question may
/// omit it.
pub(super) fn is_answer(question: &[u8], answer: &[u8]) -> bool {
    let is_its = question.get(..2) == answer.get(..2) && answer.get(2).is_some_and(|flags| flags & 0x80 != 0);
    if is_its && answer.get(4..6) == Some(&[0, 0]) {
        return answer.len() >= HEADER && answer[3] & 0x0f != 0;
    }
    let Some(end) = question_end(question) else { return false };
    let (Some(asked), Some(answered)) = (question.get(HEADER..end), answer.get(HEADER..end)) else {
        return false;
    };
    is_its && asked.eq_ignore_ascii_case(answered) && asked.last_chunk::<4>() == answered.last_chunk()
}

/// Whether queries from this address may be forwarded. Queries from the Internet never are.
pub(super) const fn is_private_source(source: IpAddr) -> bool {
    match source {
        IpAddr::V4(address) => address.is_private() || address.is_link_local() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

#[cfg(test)]
#[path = "../../../core/src/fuzz.rs"]
mod fuzz;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    fn packet(name: &str, kind: RecordType, edns: Option<u16>) -> Vec<u8> {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        if let Some(payload) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(payload);
            message.set_edns(edns);
        }
        message.to_vec().unwrap()
    }

    fn question(packet: &[u8]) -> Box<DnsQuery> {
        match parse(packet) {
            ParsedPacket::Question(question) => question,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn mail_for_a_dotted_alias_stays_in_the_cluster() {
        assert_eq!([RecordType::MX, RecordType::TXT].map(kind), [ZoneQueryType::Nothing, ZoneQueryType::Txt]);
    }

    fn refusal(packet: &[u8]) -> Option<ResponseCode> {
        match parse(packet) {
            ParsedPacket::Refused(packet) => Some(Message::from_vec(&packet).unwrap().metadata.response_code),
            _ => None,
        }
    }

    #[test]
    fn response_echoes_the_query_id_and_name() {
        let question = question(&packet("Web.Shop.", RecordType::A, None));
        assert_eq!((question.name.as_str(), question.kind), ("web.shop", ZoneQueryType::A));
        let facts = DnsAnswer::Facts(vec![DnsRecord::Address(Ipv4Addr::new(10, 254, 0, 1))]);
        let reply = Message::from_vec(&question.encode_answer(&facts, 0, 512).unwrap()).unwrap();
        assert_eq!((reply.metadata.id, reply.metadata.response_code), (7, ResponseCode::NoError));
        assert!(reply.metadata.authoritative && reply.metadata.recursion_available);
        assert_eq!(reply.answers.len(), 1);
        assert_eq!(reply.answers[0].name.to_ascii(), "Web.Shop.", "as it was written: askers compare");
        assert!(reply.edns.is_none());
        let none = question.encode_answer(&DnsAnswer::NoSuchName, 0, 512).unwrap();
        assert_eq!(Message::from_vec(&none).unwrap().metadata.response_code, ResponseCode::NXDomain);
    }

    #[test]
    fn oversized_response_is_truncated_and_flagged() {
        let facts: Vec<_> = (0..100).map(|n| DnsRecord::Address(Ipv4Addr::new(10, 254, 0, n))).collect();
        let answer = DnsAnswer::Facts(facts);
        let question = question(&packet("tasks.web.", RecordType::A, Some(4096)));
        assert_eq!(question.udp_limit(), 1232);
        let reply = question.encode_answer(&answer, 3, question.udp_limit()).unwrap();
        let reply = Message::from_vec(&reply).unwrap();
        // 12 bytes for the header, 15 for the question, 11 for the OPT record and 16 per address.
        assert!(reply.metadata.truncation && reply.edns.is_some() && reply.queries.len() == 1);
        assert_eq!(reply.answers.len(), (1232 - 12 - 15 - 11) / 16);
        let whole = question.encode_answer(&answer, 3, 65_535).unwrap();
        assert_eq!(Message::from_vec(&whole).unwrap().answers.len(), 100);
        for (limit, answers) in [(512, 29), (40, 0)] {
            let short = question.fit_upstream_response(whole.clone(), limit).unwrap();
            assert!(short.len() <= limit, "{} bytes", short.len());
            let short = Message::from_vec(&short).unwrap();
            assert!(short.metadata.truncation && short.edns.is_some() && short.queries.len() == 1);
            assert_eq!(short.answers.len(), answers);
        }
        let rubbish = question.fit_upstream_response(vec![0xff; 600], 512).unwrap();
        assert!(Message::from_vec(&rubbish).unwrap().metadata.truncation);
        assert_eq!(question.fit_upstream_response(whole.clone(), whole.len()), Some(whole), "as it came");
    }

    #[test]
    fn response_for_60000_instances_fits_the_size_limit() {
        let address = |number: u32| Ipv4Addr::from_bits(0x0a00_0000 + number);
        let addresses: Vec<_> = (0..60_000).map(|number| DnsRecord::Address(address(number))).collect();
        let port = |number| DnsRecord::Port {
            port: 80,
            target: format!("{number}.tasks.web"),
            address: address(number),
        };
        let ports: Vec<_> = (0..60_000).map(port).collect();
        for (facts, kind, fewest) in [(addresses, RecordType::A, 2_500), (ports, RecordType::SRV, 1_500)] {
            let question = question(&packet("tasks.web.", kind, None));
            let answer = DnsAnswer::Facts(facts);
            for (limit, fewest) in [(512, 10), (65_535, fewest)] {
                let reply = question.encode_answer(&answer, 59_999, limit).unwrap();
                assert!(reply.len() <= limit);
                let reply = Message::from_vec(&reply).unwrap();
                assert!(
                    reply.metadata.truncation && reply.answers.len() >= fewest,
                    "{}",
                    reply.answers.len()
                );
            }
        }
    }

    #[test]
    fn dnssec_flags_are_copied_to_the_response() {
        let mut message = Message::from_vec(&packet("web.", RecordType::A, Some(1232))).unwrap();
        message.metadata.checking_disabled = true;
        message.edns.as_mut().unwrap().set_dnssec_ok(true);
        let reply =
            question(&message.to_vec().unwrap()).encode_answer(&DnsAnswer::NoSuchName, 0, 512).unwrap();
        let reply = Message::from_vec(&reply).unwrap();
        assert!(reply.metadata.checking_disabled && reply.edns.unwrap().flags().dnssec_ok);
    }

    #[test]
    fn upstream_failures_are_classified() {
        for (flags, codes, answers, expected) in [
            (0x81, 0x80, 1, false),
            (0x81, 0x80, 0, false),
            (0x85, 0x00, 0, false),
            (0x81, 0x83, 0, false),
            (0x81, 0x00, 0, true),
            (0x81, 0x81, 0, true),
            (0x81, 0x82, 0, true),
            (0x81, 0x84, 0, true),
            (0x81, 0x85, 0, true),
        ] {
            let mut answer = packet("web.", RecordType::A, None);
            (answer[2], answer[3], answer[7]) = (flags, codes, answers);
            assert_eq!(is_failure(&answer), expected, "{flags:#x} {codes:#x}, {answers} answers");
        }
        assert!(is_failure(&[]));
    }

    #[test]
    fn invalid_queries_get_the_right_response_code() {
        let fine = packet("web.", RecordType::A, None);
        let with = |at: usize, value: u8| {
            let mut packet = fine.clone();
            packet[at] = value;
            packet
        };
        for (packet, code) in [
            (with(2, 0x80), None),
            (fine[..11].to_vec(), None),
            (Vec::new(), None),
            (with(2, 5 << 3), Some(ResponseCode::NotImp)),
            (with(5, 2), Some(ResponseCode::FormErr)),
            (with(5, 0), Some(ResponseCode::FormErr)),
            ([&fine[..HEADER], &[0xc0, 4, 0, 1, 0, 1]].concat(), Some(ResponseCode::FormErr)),
            (fine[..14].to_vec(), Some(ResponseCode::FormErr)),
            (packet("web.", RecordType::AXFR, None), Some(ResponseCode::Refused)),
        ] {
            assert_eq!(refusal(&packet), code, "{packet:?}");
        }
    }

    #[test]
    fn response_must_match_the_query_id_and_name() {
        let asked = packet("example.org.", RecordType::A, None);
        let mut answer = asked.clone();
        assert!(!is_answer(&asked, &answer), "a question is no answer");
        answer[2] |= 0x80;
        assert!(is_answer(&asked, &answer));
        let mut other = packet("example.net.", RecordType::A, None);
        other[2] |= 0x80;
        assert!(!is_answer(&asked, &other));
        // A server that could not parse the question.
        let mut header = answer[..HEADER].to_vec();
        (header[3], header[5]) = (1, 0);
        assert!(is_answer(&asked, &header));
        header[3] = 0;
        assert!(!is_answer(&asked, &header), "nothing is answered without a question");
        answer[0] ^= 1;
        assert!(!is_answer(&asked, &answer));
    }

    #[test]
    fn only_the_name_of_a_response_may_differ_in_case() {
        // HTTPS is type 65, which is also the letter `A`.
        for (kind, expected) in [(b'A', true), (b'a', false)] {
            let mut answer = packet("WEB.", u16::from(kind).into(), None);
            answer[2] |= 0x80;
            assert_eq!(is_answer(&packet("web.", RecordType::HTTPS, None), &answer), expected);
        }
    }

    #[test]
    fn upstream_response_that_cannot_be_shortened_is_replaced() {
        let question = question(&packet("web.", RecordType::A, None));
        let mut upstream = question.reply();
        upstream.queries = vec![question.query.clone(); 120];
        let short = question.fit_upstream_response(upstream.to_vec().unwrap(), 512).unwrap();
        assert!(Message::from_vec(&short).unwrap().metadata.truncation);
    }

    #[test]
    fn ptr_query_returns_the_service_name() {
        let question = question(&packet("2.0.254.10.in-addr.arpa.", RecordType::PTR, None));
        assert_eq!(question.kind, ZoneQueryType::Ptr);
        let answer = DnsAnswer::Facts(vec![DnsRecord::Name("web.shop".to_owned())]);
        let reply = Message::from_vec(&question.encode_answer(&answer, 0, 512).unwrap()).unwrap();
        assert_eq!(reply.answers[0].data.to_string(), "web.shop.");
    }

    #[test]
    fn fuzzed_dns_packets_do_not_panic() {
        let looped = {
            // A compression pointer to itself, and one past the end of the packet.
            let mut packet = packet("web.", RecordType::A, None);
            packet.truncate(HEADER);
            [
                packet.clone(),
                [&packet[..], &[0xc0, 12, 0, 1, 0, 1]].concat(),
                [&packet[..], &[0xff, 0xff, 0, 1, 0, 1]].concat(),
            ]
        };
        let corpus = [
            packet("_8080._tcp.tasks.web.shop.", RecordType::SRV, Some(1232)),
            packet("web.", RecordType::ANY, Some(0)),
            packet("2.0.254.10.in-addr.arpa.", RecordType::PTR, None),
            packet(&"a.".repeat(120), RecordType::A, Some(65_535)),
            packet("web.", RecordType::OPT, None),
            looped[1].clone(),
            looped[2].clone(),
            vec![0; 12],
            vec![0xff; 512],
        ];
        let corpus: Vec<&[u8]> = corpus.iter().map(Vec::as_slice).collect();
        fuzz::run(&corpus, 100_000, check);
    }

    proptest! {
        #[test]
        fn arbitrary_dns_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            check(&bytes);
        }

        #[test]
        fn corrupted_queries_do_not_panic(
            damage in proptest::collection::vec((0_usize..60, any::<u8>()), 0..6),
            end in 0_usize..60,
            kind in any::<u16>(),
        ) {
            let mut bytes = packet("_8080._tcp.tasks.web.shop.", RecordType::from(kind), Some(1232));
            for (at, value) in damage {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = value;
                }
            }
            bytes.truncate(bytes.len().min(end + 12));
            check(&bytes);
        }
    }

    fn check(bytes: &[u8]) {
        let facts = DnsAnswer::Facts(vec![
            DnsRecord::Address(Ipv4Addr::LOCALHOST),
            DnsRecord::Port { port: 1, target: "a.tasks.web".to_owned(), address: Ipv4Addr::LOCALHOST },
            DnsRecord::Name("web.shop".to_owned()),
        ]);
        if let ParsedPacket::Question(question) = parse(bytes) {
            let _ = question.encode_answer(&facts, 1, question.udp_limit());
            let _ = question.encode_error(ResponseCode::ServFail);
            let _ = question.fit_upstream_response(bytes.to_vec(), 20);
        }
        let _ = (question_end(bytes), is_answer(bytes, bytes), is_failure(bytes));
    }
}
