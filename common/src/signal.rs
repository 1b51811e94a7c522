//! The signals of Linux containers, as Docker names them. The C library of a client on macOS has other numbers.

use std::fmt;

/// In the order of their numbers, from 1; see signal(7).
const NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP \
                     TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
const RTMIN: i16 = 34;
const RTMAX: i16 = 64;

/// It is displayed as its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signal(i16);

impl Signal {
    pub const KILL: Self = Self(9);
    pub const TERM: Self = Self(15);

    /// Reads `1`, `hup`, `SIGHUP` or `SIGRTMIN+3`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_uppercase();
        let name = text.strip_prefix("SIG").unwrap_or(&text);
        let relative = |base: i16, offset: &str| {
            if offset.is_empty() { Some(base) } else { base.checked_add(offset.parse().ok()?) }
        };
        let number = match name.split_at_checked(5) {
            Some(("RTMIN", offset)) => relative(RTMIN, offset),
            Some(("RTMAX", offset)) => relative(RTMAX, offset),
            _ => NAMES
                .split(' ')
                .zip(1..)
                .find(|(known, _)| *known == name)
                .map_or_else(|| text.parse().ok(), |(_, number)| Some(number)),
        };
        number.filter(|number| (1..=RTMAX).contains(number)).map(Self)
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_are_those_of_linux() {
        for (text, number) in [
            ("hup", 1),
            ("SIGKILL", 9),
            ("15", 15),
            ("WINCH", 28),
            ("SYS", 31),
            ("SIGRTMIN+3", 37),
            ("RTMAX", 64),
        ] {
            assert_eq!(Signal::parse(text), Some(Signal(number)), "{text}");
        }
        for text in ["", "0", "65", "-1", "SIG1", "RELOAD", "RTMAX+1"] {
            assert_eq!(Signal::parse(text), None, "{text}");
        }
    }
}
