//! Changes the mode of the terminal at standard input.
//!
//! Invariant: a mode lasts as long as its [`ModeGuard`] exists. Dropping it restores the previous mode.

use std::io::{self, IsTerminal as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use skein_proto::v1::TerminalSize;

pub struct ModeGuard {
    before: Termios,
}

impl ModeGuard {
    /// Passes all input on, including Ctrl-C. Returns `None` if standard input is not a terminal.
    pub fn raw() -> io::Result<Option<Self>> {
        Self::enter(Termios::make_raw)
    }

    /// Hides what the user types. Returns `None` if standard input is not a terminal.
    pub fn without_echo() -> io::Result<Option<Self>> {
        Self::enter(|mode| mode.local_modes.remove(LocalModes::ECHO))
    }

    fn enter(change: fn(&mut Termios)) -> io::Result<Option<Self>> {
        if !is_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(io::stdin())?;
        let mut mode = before.clone();
        change(&mut mode);
        tcsetattr(io::stdin(), OptionalActions::Now, &mode)?;
        Ok(Some(Self { before }))
    }
}

impl Drop for ModeGuard {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

pub fn is_terminal() -> bool {
    io::stdin().is_terminal()
}

pub fn size() -> Option<TerminalSize> {
    let (width, height) = terminal_size::terminal_size()?;
    Some(TerminalSize { columns: width.0.into(), rows: height.0.into() })
}
