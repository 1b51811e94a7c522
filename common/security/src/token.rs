//! The text format of tokens: `skj_...` (joins a node), `skl_...` (one-time login), `skt_...` (API calls) and `sku_...`
//! (unlocks a master's cluster key).
//!
//! Invariant: the prefix and a checksum let scanners find leaked tokens, and typos are detected before a master is
//! contacted. Tokens used for first contact also contain the cluster's pin, so that the client can verify the masters.

use std::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use skein_common::access::Digest;

use crate::crypto::{digest, random};

const SECRET: usize = 20;
const PIN: usize = 32;
const CHECKSUM: usize = 4;

/// The purpose of a token, indicated by its prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenPurpose {
    /// A machine joins the cluster.
    Join,
    /// A user logs in, once.
    Login,
    /// For API calls by a user or by automation.
    Api,
    /// Opens the locked key files of the masters.
    Unlock,
}

impl TokenPurpose {
    const ALL: [Self; 4] = [Self::Join, Self::Login, Self::Api, Self::Unlock];

    const fn prefix(self) -> &'static str {
        match self {
            Self::Join => "skj_",
            Self::Login => "skl_",
            Self::Api => "skt_",
            Self::Unlock => "sku_",
        }
    }

    /// Whether the token contains the cluster's pin, because it is used for first contact.
    const fn includes_pin(self) -> bool {
        matches!(self, Self::Join | Self::Login)
    }
}

/// A token.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText {
    pub purpose: TokenPurpose,
    secret: [u8; SECRET],
    /// The cluster's certificate authority, in tokens for a first contact.
    pub pin: Option<Digest>,
}

/// The string is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "incomplete token: a token starts with skj_, skl_, skt_ or sku_; part of it may have been \
     lost when it was copied"
)]
pub struct InvalidToken;

impl TokenText {
    /// A new random token. `pin` identifies the cluster.
    #[must_use]
    pub fn generate(purpose: TokenPurpose, pin: Digest) -> Self {
        Self { purpose, secret: random(), pin: purpose.includes_pin().then_some(pin) }
    }

    /// The digest that the cluster stores instead of the token.
    #[must_use]
    pub fn digest(&self) -> Digest {
        digest(self.to_string().as_bytes())
    }

    /// The [digest](Self::digest) of a token, without parsing it. Each token has only one encoding.
    #[must_use]
    pub fn digest_of(text: &str) -> Digest {
        digest(text.trim().as_bytes())
    }
}

impl fmt::Display for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.secret.to_vec();
        bytes.extend(self.pin.iter().flat_map(|pin| pin.0));
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        write!(f, "{}{}", self.purpose.prefix(), URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..", self.purpose.prefix())
    }
}

impl FromStr for TokenText {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.trim();
        let parsed = TokenPurpose::ALL.into_iter().find_map(|purpose| {
            let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(purpose.prefix())?).ok()?;
            let (content, checksum) = bytes.split_at_checked(bytes.len().checked_sub(CHECKSUM)?)?;
            let (secret, pin) = content.split_at_checked(SECRET)?;
            let pin = if pin.is_empty() { None } else { Some(Digest(<[u8; PIN]>::try_from(pin).ok()?)) };
            let is_whole = crc32c::crc32c(content).to_be_bytes() == checksum;
            let fits = pin.is_some() == purpose.includes_pin();
            Some(Self { purpose, secret: secret.try_into().ok()?, pin }).filter(|_| is_whole && fits)
        });
        parsed.ok_or(InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn tokens_round_trip() {
        let pin = Digest([7; 32]);
        for (purpose, prefix, length) in [
            (TokenPurpose::Join, "skj_", 79),
            (TokenPurpose::Login, "skl_", 79),
            (TokenPurpose::Api, "skt_", 36),
            (TokenPurpose::Unlock, "sku_", 36),
        ] {
            let token = TokenText::generate(purpose, pin);
            let text = token.to_string();
            assert!(text.starts_with(prefix) && text.len() == length, "{text}");
            assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
            assert_eq!(token.pin, (length > 36).then_some(pin));
            assert_ne!(TokenText::generate(purpose, pin).digest(), token.digest());
            assert!(!format!("{token:?}").contains(&text[4..]));
            assert_eq!(text[..text.len() - 1].parse::<TokenText>(), Err(InvalidToken));
        }
    }

    proptest! {
        #[test]
        fn checksum_detects_a_wrong_character(at in 4..79usize, to in "[a-zA-Z0-9_-]") {
            let text = TokenText { purpose: TokenPurpose::Join, secret: [3; SECRET], pin: Some(Digest([9; 32])) }.to_string();
            let mut wrong = text.clone();
            wrong.replace_range(at..=at, &to);
            prop_assert_eq!(wrong.parse::<TokenText>().is_ok(), wrong == text);
        }

        #[test]
        fn parsing_arbitrary_strings_does_not_panic(text in ".{0,100}") {
            let _ = text.parse::<TokenText>();
            let _ = format!("skj_{text}").parse::<TokenText>();
        }
    }
}
