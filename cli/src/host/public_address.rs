//! The address at which users outside the cluster's network reach a master: on a second interface, or through NAT.
//!
//! The user states it. Skein queries neither a metadata service nor an external one.

use std::net::{IpAddr, Ipv6Addr};

use skein_common::network::split_authority;
use tonic::Code;

use super::{address, settings_file::SettingsFile};
use crate::{
    api::ApiClient,
    failure::{Failure, Result},
    masters::DEFAULT_PORT,
};

/// Masters that join together change the same setting.
const MAX_CONFLICTS: usize = 5;
const MARK: &str = "for --public-address; skein leave removes this line";

/// Parses `--public-address`, and returns `HOST:PORT`.
pub fn parse(text: &str) -> Result<String, &'static str> {
    let text = text.parse().map_or_else(|_| text.to_owned(), |address: Ipv6Addr| format!("[{address}]"));
    let is_unspecified =
        |host: &str| host.trim_matches(['[', ']']).parse().is_ok_and(|at: IpAddr| at.is_unspecified());
    let found = split_authority(&text).filter(|(host, _)| !is_unspecified(host));
    let (host, port) = found.ok_or("expected an IP address or a DNS name, optionally with a port")?;
    Ok(format!("{host}:{}", port.unwrap_or(DEFAULT_PORT)))
}

/// Adds the host to the master's certificate, for browsers and API clients that verify it by name.
pub fn add_to_certificate(master: &mut SettingsFile, public: &str) {
    let host = address::host_of(public);
    let known = master.get("api-names").unwrap_or_default().split(',').map(str::trim);
    let mut names: Vec<_> = known.filter(|name| !name.is_empty()).collect();
    if !names.contains(&host) {
        names.push(host);
        master.set("api-names", names.join(","));
    }
}

/// Without NAT, the master must itself listen on the public address. Keeps a listener that was configured by hand.
pub fn listen(master: &mut SettingsFile, public: &str) {
    let host = address::host_of(public);
    let Some(own) = master.get("address").filter(|own| *own != host && master.get("api-address").is_none())
    else {
        return;
    };
    if address::is_local(host) {
        let advertised = own.parse().map_or_else(|_| own.to_owned(), |own: Ipv6Addr| format!("[{own}]"));
        let all = if public.starts_with('[') || own.contains(':') { "[::]" } else { "0.0.0.0" };
        master.set_with_comment("advertise-api-address", format!("{advertised}:{DEFAULT_PORT}"), MARK);
        master.set_with_comment("api-address", format!("{all}:{DEFAULT_PORT}"), MARK);
    }
}

/// Undoes [`listen`], so that the machine's next cluster is not exposed without a request.
pub fn stop_listening(master: &mut SettingsFile) {
    master.unset_with_comment(MARK);
}

/// Adds the address to `api.public_addresses`. Idempotent.
pub async fn register(api: &ApiClient, public: &str) -> Result<()> {
    let mut conflicts = 0;
    loop {
        let known = api.cluster_config().await?;
        let mut config = known.config.unwrap_or_default();
        let addresses = &mut config.api.get_or_insert_default().public_addresses;
        if addresses.iter().any(|address| address == public) {
            return Ok(());
        }
        addresses.push(public.to_owned());
        match api.set_cluster_config(config, &known.etag).await {
            Err(Failure::Refused(why)) if why.code == Code::Aborted && conflicts < MAX_CONFLICTS => {
                conflicts += 1;
            }
            result => return result.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn leaving_removes_only_the_listener_that_skein_added() {
        let directory = tempfile::tempdir().unwrap();
        let load = || SettingsFile::load(directory.path().join("master.toml")).unwrap();
        let listener = |master: &SettingsFile| {
            ["api-address", "advertise-api-address"].map(|key| master.get(key).unwrap_or("-")).join(" ")
        };
        let mut master = load();
        master.set("address", "10.0.0.1");
        listen(&mut master, "127.0.0.1:7070");
        master.set("address", "10.0.0.21");
        master.save(directory.path().metadata().unwrap().gid()).unwrap();
        let mut master = load();
        assert_eq!(listener(&master), "0.0.0.0:7070 10.0.0.1:7070");
        stop_listening(&mut master);
        assert_eq!(listener(&master), "- -");

        master.set("api-address", "0.0.0.0:7070");
        master.set("advertise-api-address", "10.0.0.21:7070");
        stop_listening(&mut master);
        assert_eq!(listener(&master), "0.0.0.0:7070 10.0.0.21:7070");
    }

    #[test]
    fn the_port_defaults_to_that_of_the_api() {
        for (text, expected) in [
            ("203.0.113.7", Some("203.0.113.7:7070")),
            ("skein.example:443", Some("skein.example:443")),
            ("2001:db8::1", Some("[2001:db8::1]:7070")),
            ("0.0.0.0", None),
            ("https://skein.example", None),
        ] {
            assert_eq!(parse(text).ok().as_deref(), expected, "{text}");
        }
    }
}
