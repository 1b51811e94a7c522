//! Waits until a condition becomes true, or checks that it stays true. This is the only place in the tests that sleeps.
//!
//! Invariant: a wait ends at its deadline even if the check hangs, and the error says what was expected and what was
//! seen last.
//! A caller passes a closure that returns `Ok(value)` if the condition holds, and otherwise `Err(text)` with the
//! current state.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(100);
/// Long waits poll less often, because many checks start a process and tests share the CPUs.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// A host with CPU time to spare wakes a sleeping task within this time.
const WAKE_UP_DELAY: Duration = Duration::from_millis(5);

/// Checks repeatedly until the condition holds.
///
/// # Errors
/// After `limit`, with the state that was seen last.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T> {
    let start = Instant::now();
    let mut pause = FIRST_PAUSE;
    let mut last = "nothing".to_owned();
    loop {
        match tokio::time::timeout(limit.saturating_sub(start.elapsed()), look()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(seen)) => last = seen,
            Err(_) => {
                return Err(anyhow!(
                    "{what}: not within {limit:?}, the last look did not end; before: {last}"
                ));
            }
        }
        if start.elapsed() >= limit {
            return Err(anyhow!("{what}: not within {limit:?}; last seen: {last}"));
        }
        tokio::time::sleep(pause.min(limit)).await; // polls: the caller's condition
        pause = (pause * 2).min((start.elapsed() / 20).clamp(PAUSE, LONGEST_PAUSE));
    }
}

/// Checks repeatedly for the whole time that a condition holds, to show that something does *not* happen.
///
/// # Errors
/// At the first check that fails.
pub async fn throughout(
    what: &str,
    time: Duration,
    mut look: impl AsyncFnMut() -> Result<(), String>,
) -> Result<()> {
    let start = Instant::now();
    while start.elapsed() < time {
        if let Err(seen) = look().await {
            return Err(anyhow!("{what}: no longer after {:?}: {seen}", start.elapsed()));
        }
        tokio::time::sleep(PAUSE).await; // polls: the caller's condition
    }
    Ok(())
}

/// Lets a fault last for this time. Only soak tests use it, never a test that waits for a condition.
pub async fn let_pass(time: Duration) {
    tokio::time::sleep(time).await; // polls: nothing, the time itself is the fault
}

/// Returns once the host has been responsive for this long in total. Only sleeps that end on time count, so the wait
/// grows with the delays that an overloaded or frozen host imposes on every process.
pub async fn responsive_time(mut remaining: Duration) {
    let step = 2 * WAKE_UP_DELAY;
    while !remaining.is_zero() {
        let due = tokio::time::Instant::now() + step;
        tokio::time::sleep_until(due).await; // polls: the host's scheduler
        if due.elapsed() <= WAKE_UP_DELAY {
            remaining = remaining.saturating_sub(step);
        }
    }
}

/// Returns the result of a check.
///
/// # Errors
/// `seen`, if the condition does not hold.
pub fn expect(so: bool, seen: impl FnOnce() -> String) -> Result<(), String> {
    if so { Ok(()) } else { Err(seen()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_shows_the_last_state() {
        let mut looks = 0;
        let error = until("three geese", Duration::from_millis(50), async || {
            looks += 1;
            Err::<(), _>(format!("{looks} geese"))
        })
        .await
        .expect_err("never so")
        .to_string();
        assert!(error.contains("three geese") && error.contains(&format!("{looks} geese")), "{error}");
    }

    #[tokio::test]
    async fn a_hanging_check_times_out() {
        let error = until("an answer", Duration::from_millis(50), async || {
            std::future::pending::<Result<(), String>>().await
        })
        .await
        .expect_err("never so");
        assert!(error.to_string().contains("did not end"), "{error}");
    }
}
