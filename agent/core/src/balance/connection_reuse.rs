//! Limits how long a connection may have been idle before it is reused for a request that cannot be retried.
//!
//! Servers close idle connections after a while, and a request sent at that moment is lost. It is retried if it is
//! idempotent and has no body; any other request fails. The limit is therefore well below the idle timeouts of common
//! servers, and below the timeout observed for this server.
//!
//! Invariant: the limit never exceeds [`IDLE_AT_MOST`]. A connection closed by the server lowers it. A connection that
//! stayed open longer raises it again, because a restarting server also closes connections that were only briefly idle.

use std::time::Duration;

/// gunicorn closes idle connections after 2 s, Node.js, uvicorn and Apache after 5 s, nginx after 75 s.
const IDLE_AT_MOST: Duration = Duration::from_secs(1);

/// The limit for one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdleLimit(Duration);

impl Default for IdleLimit {
    fn default() -> Self {
        Self(IDLE_AT_MOST)
    }
}

impl IdleLimit {
    /// Whether a connection that was idle for this long is almost certainly open.
    #[must_use]
    pub fn allows(self, idle: Duration) -> bool {
        idle < self.0
    }

    /// A connection that was idle for this long was found closed. The server's timeout may be much shorter.
    pub fn was_closed(&mut self, idle: Duration) {
        self.0 = self.0.min(idle / 2);
    }

    /// A connection that was idle for this long was found open.
    pub fn was_open(&mut self, idle: Duration) {
        self.0 = self.0.max(idle / 2).min(IDLE_AT_MOST);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn limit_stays_below_the_server_idle_timeout() {
        let ms = Duration::from_millis;
        let mut limit = IdleLimit::default();
        assert!(limit.allows(ms(999)) && !limit.allows(ms(1_000)));
        limit.was_closed(ms(2_100));
        assert!(limit.allows(ms(999)), "2 s are more than enough");
        limit.was_closed(ms(400));
        assert!(limit.allows(ms(199)) && !limit.allows(ms(200)));
        limit.was_open(ms(100));
        assert!(limit.allows(ms(199)), "that is no news");
        limit.was_open(ms(3_000));
        assert!(limit.allows(ms(999)) && !limit.allows(ms(1_000)), "it was a restart");
    }

    proptest! {
        /// A server closes connections after `timeout`. Once a connection was found closed soon after that, no
        /// connection that the server has closed is allowed, whatever is observed later.
        #[test]
        fn closed_connection_is_never_reused(timeout in 1u64..2_000, looks in prop::collection::vec(0u64..4_000, 0..50)) {
            let ms = Duration::from_millis;
            let mut limit = IdleLimit::default();
            limit.was_closed(ms(timeout));
            for idle in looks {
                if idle < timeout { limit.was_open(ms(idle)) } else { limit.was_closed(ms(idle)) }
                prop_assert!(!limit.allows(ms(timeout)));
            }
        }
    }
}
