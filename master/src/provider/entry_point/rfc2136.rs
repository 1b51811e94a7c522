//! Replaces address records with dynamic updates, through `nsupdate`. The server applies each name's update atomically.

use std::{fmt::Write as _, io, process::Command};

use skein_common::network::split_authority;

use super::{Publication, TIMEOUT};
use crate::provider::{ProviderError, exec::run_program};

pub(super) async fn publish(publication: &Publication<'_>) -> Result<(), ProviderError> {
    let (key, mut secrets) = (TsigKey::parse(publication.secret)?, publication.secrets());
    secrets.0.insert("key".to_owned(), key.secret.to_owned());
    let mut command = Command::new("nsupdate");
    // TCP, because a signed update with many records does not fit into a datagram.
    command.arg("-v");
    match run_program(command, script(publication, &key)?.as_bytes(), TIMEOUT, secrets).await {
        Err(ProviderError::Start { source, .. }) if source.kind() == io::ErrorKind::NotFound => Err(
            ProviderError::Refused("nsupdate is missing: install bind9-dnsutils or bind-utils".to_owned()),
        ),
        result => result.map(drop),
    }
}

/// The key goes to standard input, because every user can read a command line.
pub(super) fn script(publication: &Publication<'_>, key: &TsigKey<'_>) -> Result<String, ProviderError> {
    let [server, zone] = publication.options(["server", "zone"])?;
    let (mut script, ttl) = (String::new(), publication.config.ttl().as_secs());
    if let Some(server) = server {
        let invalid = || ProviderError::Refused(format!("the server {server} is not HOST or HOST:PORT"));
        let (host, port) = split_authority(server).ok_or_else(invalid)?;
        let _ = writeln!(script, "server {} {}", host.trim_matches(['[', ']']), port.unwrap_or(53));
    }
    script.extend(zone.map(|zone| format!("zone {zone}\n")));
    let _ = writeln!(script, "key {}:{} {}", key.algorithm, key.name, key.secret);
    for name in publication.dns_names()? {
        // Next to a CNAME, the server would ignore the new records and report success.
        let _ = writeln!(script, "prereq nxrrset {name}. CNAME");
        for (kind, addresses) in publication.records() {
            let _ = writeln!(script, "update delete {name}. {kind}");
            script.extend(
                addresses.iter().map(|address| format!("update add {name}. {ttl} {kind} {address}\n")),
            );
        }
        script.push_str("send\n");
    }
    Ok(script)
}

/// Not `Debug`, so that it cannot be logged.
pub(super) struct TsigKey<'a> {
    algorithm: &'a str,
    name: &'a str,
    secret: &'a str,
}

impl<'a> TsigKey<'a> {
    /// Reads the output of BIND's `tsig-keygen`, or `ALGORITHM:NAME:SECRET`, which Knot's `keymgr -t` prints first.
    pub(super) fn parse(text: &'a str) -> Result<Self, ProviderError> {
        let words: Vec<_> = text
            .split(|c: char| c.is_whitespace() || "\"{};".contains(c))
            .filter(|word| !word.is_empty())
            .collect();
        let joined = words.iter().find_map(|word| match Vec::from_iter(word.split(':'))[..] {
            [algorithm, name, secret] if algorithm.starts_with("hmac-") => {
                Some(Self { algorithm, name, secret })
            }
            _ => None,
        });
        let statement = words.windows(6).find_map(|words| match *words {
            ["key", name, "algorithm", algorithm, "secret", secret]
            | ["key", name, "secret", secret, "algorithm", algorithm] => {
                Some(Self { algorithm, name, secret })
            }
            _ => None,
        });
        statement.or(joined).ok_or_else(|| {
            let expected =
                "the secret must be a TSIG key, as tsig-keygen prints it, or ALGORITHM:NAME:SECRET";
            ProviderError::Refused(expected.to_owned())
        })
    }
}
