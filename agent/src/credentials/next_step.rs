//! Decides what a node should do about its key: wait, renew it, try the other key, or rejoin. Pure.
//!
//! Invariant: only the masters decide whether a key has expired. The node's clock only determines when a working key is
//! renewed, so a wrong clock causes at most a few unnecessary renewals.

use std::time::Duration;

use skein_common::Timestamp;

/// The key lifetime that the masters grant. Any other value indicates clock skew.
const LIFE: Duration = Duration::from_hours(30 * 24);
/// A key is renewed after this fraction of its lifetime plus a jitter of up to [`SPREAD`], so that nodes do not all
/// renew at the same time.
const EARLIEST: f64 = 0.5;
const SPREAD: f64 = 0.3;

/// Why the masters rejected a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyRejection {
    /// The key is accepted only for renewal.
    Expired,
    /// It is not this node's key, or the node was removed.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct KeyRenewalState {
    /// Why the last session was rejected; `None` = it was not.
    pub(super) refusal: Option<KeyRejection>,
    /// There is a second key that has not been rejected.
    pub(super) has_other_key: bool,
    pub(super) has_token: bool,
    /// When the current key is due for renewal.
    pub(super) renew_at: Timestamp,
    pub(super) now: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    /// The key does not need renewal for this long, or no action can help.
    Wait(Duration),
    Renew,
    UseOtherKey,
    /// Rejoin with the token.
    Join,
}

pub(super) fn next_step(situation: &KeyRenewalState) -> KeyAction {
    match situation.refusal {
        Some(KeyRejection::Expired) => KeyAction::Renew,
        Some(KeyRejection::Unknown) if situation.has_other_key => KeyAction::UseOtherKey,
        Some(KeyRejection::Unknown) if situation.has_token => KeyAction::Join,
        Some(KeyRejection::Unknown) => KeyAction::Wait(Duration::ZERO),
        None if situation.renew_at <= situation.now => KeyAction::Renew,
        None => KeyAction::Wait(situation.renew_at.since(situation.now)),
    }
}

/// Returns when to renew a key that was just accepted and expires at `expires_at` on the masters' clock. `dice` is a
/// random number in 0..1.
pub(super) fn renewal_time(expires_at: Timestamp, now: Timestamp, dice: f64) -> Timestamp {
    let left = expires_at.since(now);
    let life = if left.is_zero() { LIFE } else { left.min(LIFE) };
    now + life.mul_f64(EARLIEST + SPREAD * dice.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn at(days: u32) -> Timestamp {
        Timestamp::default() + DAY * days
    }

    #[test]
    fn key_action_follows_rejection_and_renewal_time() {
        let calm = KeyRenewalState {
            refusal: None,
            has_other_key: true,
            has_token: true,
            renew_at: at(20),
            now: at(5),
        };
        let refused = |refusal| KeyRenewalState { refusal: Some(refusal), ..calm };
        let unknown = refused(KeyRejection::Unknown);
        for (situation, step) in [
            (calm, KeyAction::Wait(DAY * 15)),
            (KeyRenewalState { now: at(20), ..calm }, KeyAction::Renew),
            // A node that was off for a year, and one whose clock is a year behind.
            (KeyRenewalState { now: at(385), ..refused(KeyRejection::Expired) }, KeyAction::Renew),
            (refused(KeyRejection::Expired), KeyAction::Renew),
            (unknown, KeyAction::UseOtherKey),
            (KeyRenewalState { now: at(385), ..unknown }, KeyAction::UseOtherKey),
            (KeyRenewalState { has_other_key: false, ..unknown }, KeyAction::Join),
            (
                KeyRenewalState { has_other_key: false, has_token: false, ..unknown },
                KeyAction::Wait(Duration::ZERO),
            ),
        ] {
            assert_eq!(next_step(&situation), step, "{situation:?}");
        }
    }

    #[test]
    fn renewal_is_at_50_to_80_percent_of_lifetime_despite_clock_skew() {
        for (now, expires_at, dice, expected) in [
            (100, 130, 0.0, 115),
            (100, 130, 1.0, 124),
            (100, 110, 0.0, 105),
            // Two years ahead of the masters, and two years behind.
            (830, 130, 0.0, 845),
            (100, 860, 0.0, 115),
        ] {
            assert_eq!(renewal_time(at(expires_at), at(now), dice), at(expected), "{now} {expires_at}");
        }
    }
}
