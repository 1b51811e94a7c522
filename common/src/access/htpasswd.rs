//! Parses the htpasswd format: one `user:hash` on each line.
//!
//! Invariant: errors never quote the file, which may contain a password in plain text.

use std::{collections::BTreeMap, ops::RangeInclusive};

/// Any client can make a node compute a hash. Cost 14, Caddy's default, takes about a second.
const BCRYPT_COSTS: RangeInclusive<u8> = 4..=14;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PasswordHash {
    /// `htpasswd -B`. Holds the whole hash.
    Bcrypt(String),
    /// `htpasswd -m` and `openssl passwd -apr1`.
    Apr1 { salt: String, digest: String },
    /// `htpasswd -s`. Holds the digest in base64.
    Sha1(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHtpasswd {
    #[error("it lists no user; create a line with `htpasswd -nB USER`")]
    Empty,
    #[error(
        "line {0} is not USER:HASH with a bcrypt (cost 4 to 14), apr1 or SHA-1 hash; create it with `htpasswd -nB USER`"
    )]
    Line(usize),
    #[error("line {0} repeats a user; remove one of the lines")]
    Duplicate(usize),
}

/// Returns the hash of each user.
///
/// # Errors
/// A line is invalid, or there is no user.
pub fn parse(content: &[u8]) -> Result<BTreeMap<String, PasswordHash>, InvalidHtpasswd> {
    let mut users = BTreeMap::new();
    for (line, number) in String::from_utf8_lossy(content).lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // A third field is a comment.
        let mut fields = line.split(':');
        let user = fields.next().filter(|user| !user.is_empty());
        let (user, hash) = user.zip(fields.next().and_then(hash)).ok_or(InvalidHtpasswd::Line(number))?;
        if users.insert(user.to_owned(), hash).is_some() {
            return Err(InvalidHtpasswd::Duplicate(number));
        }
    }
    if users.is_empty() { Err(InvalidHtpasswd::Empty) } else { Ok(users) }
}

fn hash(text: &str) -> Option<PasswordHash> {
    match text.split('$').collect::<Vec<_>>()[..] {
        _ if !text.is_ascii() => None,
        ["", "2a" | "2b" | "2y", cost, rest] if cost.len() == 2 && rest.len() == 53 => {
            BCRYPT_COSTS.contains(&cost.parse().ok()?).then(|| PasswordHash::Bcrypt(text.to_owned()))
        }
        ["", "apr1", salt, digest] if salt.len() <= 8 && digest.len() == 22 => {
            Some(PasswordHash::Apr1 { salt: salt.to_owned(), digest: digest.to_owned() })
        }
        _ => Some(PasswordHash::Sha1(
            text.strip_prefix("{SHA}").filter(|digest| digest.len() == 28)?.to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    #[test]
    fn a_file_is_valid_only_if_each_line_is() {
        let x = |count| "x".repeat(count);
        let hashes = [
            (format!("$2y$05${}", x(53)), true),
            (format!("$apr1$salt${}:comment", x(22)), true),
            (format!("{{SHA}}{}", x(28)), true),
            (format!("$2y$31${}", x(53)), false),
            (format!("$2y$05$\u{e9}{}", x(51)), false),
            ("plain text".to_owned(), false),
            (String::new(), false),
        ];
        for seed in 0..2000 {
            let mut random = SplitMix64::new(seed);
            let chosen: Vec<_> = (0..random.index(4)).map(|_| &hashes[random.index(hashes.len())]).collect();
            let lines = chosen.iter().zip(0..).map(|((hash, _), user)| format!("u{user}:{hash}\r\n"));
            let file = format!("# staff\n\n{}", lines.collect::<Vec<_>>().concat());
            let expected = match chosen.iter().position(|(_, is_valid)| !is_valid) {
                Some(position) => Err(InvalidHtpasswd::Line(position + 3)),
                None if chosen.is_empty() => Err(InvalidHtpasswd::Empty),
                None => Ok(chosen.len()),
            };
            assert_eq!(parse(file.as_bytes()).map(|users| users.len()), expected, "{file}");
            if let Ok(count) = expected {
                assert_eq!(parse(file.repeat(2).as_bytes()), Err(InvalidHtpasswd::Duplicate(count + 5)));
            }
        }
    }
}
