//! HTTP basic authentication (RFC 7617) against one version of an htpasswd file.
//!
//! Invariant: password hashes are computed off the threads that carry traffic, on at most half of the cores. A login
//! that was accepted before never waits for them, and only a keyed hash of it stays in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::{LazyLock, OnceLock},
    thread,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::{HeaderMap, header};
use parking_lot::RwLock;
use ring::digest;
use skein_agent_core::routes::rate_limit::client_key;
use skein_common::access::htpasswd::{self, PasswordHash};
use tokio::{
    sync::{Mutex, Semaphore},
    task, time,
};
use tokio_util::sync::CancellationToken;

use super::{Denial, password};

/// How long requests wait for a new version of the file to arrive.
const LOAD_WITHIN: Duration = Duration::from_secs(2);
const VERIFY_WITHIN: Duration = Duration::from_secs(20);
const MAX_CACHED: usize = 16_384;
/// The cost of apr1 grows with the length of the password.
const MAX_HEADER_BYTES: usize = 1024;
const QUEUES: u8 = 32;
const BUSY: Denial = Denial::Unavailable("too many logins are waiting");

static HASHING: LazyLock<Semaphore> = LazyLock::new(|| {
    Semaphore::new(thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, 4)))
});

type Users = BTreeMap<String, PasswordHash>;

pub(crate) struct UserList {
    /// `None` = the file is invalid.
    users: OnceLock<Option<Users>>,
    loaded: CancellationToken,
    key: [u8; 16],
    accepted: RwLock<BTreeSet<Vec<u8>>>,
    /// Clients are spread over queues that take turns, so one that guesses passwords mostly delays itself.
    queues: [Mutex<()>; QUEUES as usize],
    spread: RandomState,
}

impl fmt::Debug for UserList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UserList")
    }
}

impl UserList {
    pub(super) fn new() -> Self {
        Self {
            users: OnceLock::new(),
            loaded: CancellationToken::new(),
            key: rand::random(),
            accepted: RwLock::default(),
            queues: Default::default(),
            spread: RandomState::new(),
        }
    }

    /// Only the first call has an effect.
    pub(super) fn load(&self, secret: &str, content: &[u8]) {
        self.users.get_or_init(|| {
            let users = htpasswd::parse(content);
            if let Err(error) = &users {
                tracing::warn!(secret, %error, "invalid htpasswd file; its routes deny all requests");
            }
            users.ok()
        });
        self.loaded.cancel();
    }

    pub(crate) fn has_accepted(&self, headers: &HeaderMap) -> bool {
        let fingerprint = authorization(headers).map(|login| self.fingerprint(login));
        fingerprint.is_some_and(|fingerprint| self.accepted.read().contains(fingerprint.as_ref()))
    }

    pub(crate) async fn verify(&self, headers: &HeaderMap, client: Option<IpAddr>) -> Result<(), Denial> {
        let _ = time::timeout(LOAD_WITHIN, self.loaded.cancelled()).await;
        let users =
            self.users.get().ok_or(Denial::Unavailable("the node has not received the list of users"))?;
        let users = users.as_ref().ok_or(Denial::Unavailable(
            "the list of users is not a valid htpasswd file; see the agent's log",
        ))?;
        let login = authorization(headers).ok_or(Denial::Credentials)?;
        let (user, given) = credentials(login).ok_or(Denial::Credentials)?;
        // An unknown user takes as long as a known one.
        let hash = users.get(&user).or_else(|| users.values().next()).ok_or(Denial::Credentials)?.clone();
        let queue = self.spread.hash_one(client.map(client_key)).to_le_bytes()[0] % QUEUES;
        let verified = async {
            let _turn = self.queues[usize::from(queue)].lock().await;
            if self.has_accepted(headers) {
                return Ok(());
            }
            // The thread holds the permit, because it continues if the client disconnects.
            let permit = HASHING.acquire().await;
            let hashing = task::spawn_blocking(move || {
                let _permit = permit;
                password::matches(&given, &hash)
            });
            if !hashing.await.unwrap_or(false) || !users.contains_key(&user) {
                return Err(Denial::Credentials);
            }
            let mut accepted = self.accepted.write();
            if accepted.len() >= MAX_CACHED {
                accepted.clear();
            }
            accepted.insert(self.fingerprint(login).as_ref().to_vec());
            Ok(())
        };
        time::timeout(VERIFY_WITHIN, verified).await.unwrap_or(Err(BUSY))
    }

    /// The result is never disclosed, so a prefixed key is as good as an HMAC, at half the cost.
    fn fingerprint(&self, login: &[u8]) -> digest::Digest {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&self.key);
        hash.update(login);
        hash.finish()
    }
}

/// With two headers, the instance could take the user's name from the one that was not verified.
fn authorization(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?.as_bytes();
    (values.next().is_none() && value.len() <= MAX_HEADER_BYTES).then_some(value)
}

fn credentials(login: &[u8]) -> Option<(String, Vec<u8>)> {
    let (_, encoded) =
        login.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':').map(<[u8]>::to_vec);
    Some((String::from_utf8(parts.next()?).ok()?, parts.next()?))
}
