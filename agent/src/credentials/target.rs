//! The value of `--join`: a token and the addresses of the masters, as `skj_...@HOST:PORT,HOST:PORT`.
//!
//! Invariant: the token never appears in errors or in `Debug` output.

use std::str::FromStr;

use skein_security::{TokenPurpose, TokenText};

/// The cluster that a node joins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinTarget {
    pub token: TokenText,
    /// `host:port` of the API of at least one master.
    pub masters: Vec<String>,
}

/// The string is not a valid join target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJoinTarget {
    #[error("expected TOKEN@HOST:PORT,...; run `skein cluster join-token node` to get the complete value")]
    NoMasters,
    #[error(transparent)]
    Token(#[from] skein_security::token::InvalidToken),
    #[error(
        "this token is for users and API clients; run `skein cluster join-token node` to create a node token"
    )]
    OtherPurpose,
}

impl FromStr for JoinTarget {
    type Err = InvalidJoinTarget;

    fn from_str(text: &str) -> Result<Self, InvalidJoinTarget> {
        let (token, masters) = text.trim().split_once('@').ok_or(InvalidJoinTarget::NoMasters)?;
        let token: TokenText = token.parse()?;
        if token.purpose != TokenPurpose::Join {
            return Err(InvalidJoinTarget::OtherPurpose);
        }
        let masters = masters.split(',').map(str::trim).filter(|master| !master.is_empty());
        let masters: Vec<_> = masters.map(ToOwned::to_owned).collect();
        if masters.is_empty() {
            return Err(InvalidJoinTarget::NoMasters);
        }
        Ok(Self { token, masters })
    }
}

#[cfg(test)]
mod tests {
    use skein_common::access::Digest;

    use super::*;

    #[test]
    fn join_target_parses_token_and_master_addresses() {
        let token = TokenText::generate(TokenPurpose::Join, Digest([7; 32]));
        let target: JoinTarget = format!(" {token}@m1:7070, m2:7070\n").parse().unwrap();
        assert_eq!(
            target,
            JoinTarget { token: token.clone(), masters: vec!["m1:7070".into(), "m2:7070".into()] }
        );
        assert!(!format!("{target:?}").contains(&token.to_string()[4..]));
        let login = TokenText::generate(TokenPurpose::Login, Digest([7; 32]));
        for (text, error) in [
            (token.to_string(), InvalidJoinTarget::NoMasters),
            (format!("{token}@"), InvalidJoinTarget::NoMasters),
            (format!("{login}@m1:7070"), InvalidJoinTarget::OtherPurpose),
            ("skj_abc@m1:7070".to_owned(), skein_security::token::InvalidToken.into()),
        ] {
            assert_eq!(text.parse::<JoinTarget>(), Err(error), "{text}");
        }
    }
}
