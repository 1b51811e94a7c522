//! Decides which requests may use the login of `skein console`. Other users of the machine, and any page in the
//! browser, can reach its port.
//!
//! Invariant: one code is valid at a time, and it yields one key. Only digests are compared, so timing reveals nothing.

use std::collections::BTreeSet;

use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HOST},
    http::uri::Authority,
};
use skein_common::access::Digest;
use skein_security::TokenText;
use tokio::sync::mpsc;

pub struct LocalSessions {
    code: Digest,
    keys: BTreeSet<Digest>,
    new_codes: mpsc::UnboundedSender<String>,
}

impl LocalSessions {
    /// Also returns the codes, each when it becomes valid.
    pub fn new() -> (Self, mpsc::UnboundedReceiver<String>) {
        let (new_codes, codes) = mpsc::unbounded_channel();
        (Self { code: issue_code(&new_codes), keys: BTreeSet::new(), new_codes }, codes)
    }

    /// Exchanges the current code for a key.
    pub fn start(&mut self, code: &str) -> Option<String> {
        if TokenText::digest_of(code) != self.code {
            return None;
        }
        self.code = issue_code(&self.new_codes);
        let key = random_text();
        self.keys.insert(TokenText::digest_of(&key));
        Some(key)
    }

    pub fn admits(&self, headers: &HeaderMap) -> bool {
        key(headers).is_some_and(|key| self.keys.contains(&key))
    }

    pub fn end(&mut self, headers: &HeaderMap) {
        self.keys.retain(|known| Some(*known) != key(headers));
    }
}

/// False for a site that has pointed its own name at 127.0.0.1. Any port is accepted, because `ssh -L` may change it.
pub fn is_for_loopback(headers: &HeaderMap) -> bool {
    let authority = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    authority.is_some_and(|authority| matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

fn key(headers: &HeaderMap) -> Option<Digest> {
    Some(TokenText::digest_of(headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?))
}

fn issue_code(codes: &mpsc::UnboundedSender<String>) -> Digest {
    let code = random_text();
    let digest = TokenText::digest_of(&code);
    let _ = codes.send(code);
    digest
}

fn random_text() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_yields_one_key_that_works_until_logout() {
        let bearer =
            |text: &str| HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {text}").parse().unwrap())]);
        let (mut sessions, mut codes) = LocalSessions::new();
        let code = codes.try_recv().unwrap();
        assert!(!sessions.admits(&HeaderMap::new()) && !sessions.admits(&bearer(&code)));
        assert_eq!(sessions.start(""), None);
        let first = bearer(&sessions.start(&code).unwrap());
        assert_eq!(sessions.start(&code), None);
        let second = bearer(&sessions.start(&codes.try_recv().unwrap()).unwrap());
        assert!(sessions.admits(&first));
        sessions.end(&first);
        assert!(!sessions.admits(&first) && sessions.admits(&second));
    }

    #[test]
    fn only_loopback_host_names_are_served() {
        let is_served = |host: &str| is_for_loopback(&HeaderMap::from_iter([(HOST, host.parse().unwrap())]));
        assert!(["127.0.0.1:7079", "localhost:9000", "localhost", "[::1]:7079"].into_iter().all(is_served));
        assert!(
            !["", "shop.example:7079", "localhost.example", "127.0.0.1.example"].into_iter().any(is_served)
        );
        assert!(!is_for_loopback(&HeaderMap::new()));
    }
}
