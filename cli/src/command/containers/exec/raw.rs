//! Puts the terminal into raw mode, so that all input goes to the container, including Ctrl-C.
//!
//! Invariant: the terminal is in raw mode as long as this value exists. Dropping it restores the previous mode.

use std::io::{self, IsTerminal as _};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use skein_proto::v1::TerminalSize;

pub(super) struct RawTerminal {
    before: Termios,
}

impl RawTerminal {
    /// Returns `None` if standard input is not a terminal.
    pub(super) fn enter() -> io::Result<Option<Self>> {
        if !is_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Some(Self { before }))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

pub(super) fn is_terminal() -> bool {
    io::stdin().is_terminal()
}

pub(in crate::command) fn size() -> Option<TerminalSize> {
    let (width, height) = terminal_size::terminal_size()?;
    Some(TerminalSize { columns: width.0.into(), rows: height.0.into() })
}
