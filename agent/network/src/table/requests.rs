//! The rules that record in a connection's mark whether its client waits for a response. `flows` uses the result.
//!
//! TLS and HTTP/2 servers also send data that is no response, such as session tickets and window updates. A connection
//! that begins with one of these protocols is therefore never answered, as in the balancer. PostgreSQL and MySQL
//! negotiate TLS later, and send nothing of the kind during a query.
//!
//! | `ANSWERED` | `PLAIN` | The client |
//! |---|---|---|
//! | 1 | 0 | has sent nothing |
//! | 0 | 1 | has sent a request |
//! | 1 | 1 | has received a response |
//! | 0 | 0 | may be waiting at any time |
//!
//! Invariant: a connection whose start these rules have not seen is in the last state, and stays there.

use super::ANSWERED;

/// The connection mark bit that is set if data from the server counts as a response.
const PLAIN: u32 = 0x0800_0000;
/// The length in bits and the value of the first bytes of a TLS handshake, and of the HTTP/2 preface, `PRI `.
const HIDDEN_REQUESTS: [(u32, u32); 2] = [(16, 0x1603), (32, 0x5052_4920)];
/// The length of a TCP header in 32-bit words, without options and with timestamps. nft 0.9.8 cannot skip the header.
const HEADER_WORDS: [u32; 2] = [5, 8];

/// The last segment of each write has PSH, and bare acknowledgments do not.
pub(super) fn note_sender() -> String {
    let (both, unanswered) = (ANSWERED | PLAIN, !ANSWERED);
    format!(
        "tcp flags & (syn | ack) == syn ct mark set ct mark | {ANSWERED:#x} return
         ct direction original ct mark & {both:#x} == {ANSWERED:#x} jump note_protocol
         tcp flags & psh != psh return
         ct direction original ct mark set ct mark & {unanswered:#x} return
         ct mark & {PLAIN:#x} == {PLAIN:#x} ct mark set ct mark | {ANSWERED:#x}"
    )
}

/// Sees each segment of the client's first write.
pub(super) fn note_protocol() -> String {
    let mut rules = Vec::new();
    for words in HEADER_WORDS {
        let (offset, unanswered) = (words * 32, !ANSWERED);
        rules.extend(HIDDEN_REQUESTS.map(|(bits, value)| {
            format!(
                "tcp doff {words} @th,{offset},{bits} {value:#x} ct mark set ct mark & {unanswered:#x} return"
            )
        }));
        rules.push(format!("tcp doff {words} tcp flags & psh == psh ct mark set ct mark | {PLAIN:#x}"));
    }
    rules.join("\n")
}
