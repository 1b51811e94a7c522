//! Disables terminal echo.
//!
//! Invariant: echo is disabled as long as a [`NoEchoGuard`] exists. Dropping it restores the previous mode.

use std::io::{self, IsTerminal as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

pub(super) struct NoEchoGuard {
    before: Termios,
}

impl NoEchoGuard {
    /// Returns `None` if standard input is not a terminal.
    pub(super) fn begin() -> io::Result<Option<Self>> {
        if !io::stdin().is_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(io::stdin())?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
        Ok(Some(Self { before }))
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Strips the trailing newline from a typed password. Other content is never modified.
pub(super) fn without_last_newline(mut content: Vec<u8>) -> Vec<u8> {
    if content.last() == Some(&b'\n') {
        content.pop();
    }
    content
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_newline_is_stripped() {
        for (typed, content) in [("a\n", "a"), ("a", "a"), ("a\nb\n\n", "a\nb\n"), ("\n", ""), ("", "")] {
            assert_eq!(without_last_newline(typed.into()), content.as_bytes());
        }
    }
}
