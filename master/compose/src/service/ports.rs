//! Reads `ports`: `[published:]target[/protocol]` with ranges, or the long form.
//!
//! Invariant: a bind address always causes a warning. As with `docker stack deploy`, a port that specifies 127.0.0.1 is
//! still open to everyone, which the author may not expect.

use std::{collections::HashSet, net::IpAddr, ops::RangeInclusive};

use skein_common::service::{PortPublishing, PortSpec, Protocol};

use crate::{
    diagnostic::{DiagnosticReport, SourcePosition, origin::FieldOrigins},
    field::Field,
    keys,
    yaml::{Scalar, YamlNode, YamlValue},
};

/// A larger range is treated as a mistake. The cluster has the same limit for the ports of a service.
const MAX_RANGE: u16 = 1024;
const ADDRESS_IGNORED: &str = "is ignored, as in docker stack deploy: the port is open on all addresses of \
    every node. If only services in the cluster use it, remove it here: they reach it by the service name. To \
    open ports on only one address of each node, start the agents with --ingress-address";
const PROTOCOLS: [(&str, Protocol); 2] = [("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];

/// Reads `expose` and `ports`. `expose` lists ports that are reachable only by the name of the service; a port that is
/// also in `ports` is read from there.
pub fn read(
    ports: Option<&Field<'_>>,
    expose: Option<&Field<'_>>,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) -> Vec<PortSpec> {
    let mut found: Vec<(PortSpec, String, SourcePosition)> = Vec::new();
    for item in ports.and_then(|field| field.items(report)).unwrap_or_default() {
        let ports = match &item.node.value {
            YamlValue::Map(_) => long(&item, report).into_iter().collect(),
            _ => short(&item, report).unwrap_or_default(),
        };
        found.extend(ports.into_iter().map(|port| (port, item.path.clone(), item.node.at)));
    }
    for item in expose.and_then(|field| field.items(report)).unwrap_or_default() {
        for port in exposed(&item, report) {
            let is_same = |known: &PortSpec| {
                (known.container_port, known.protocol) == (port.container_port, port.protocol)
            };
            if !found.iter().any(|(known, _, _)| is_same(known)) {
                found.push((port, item.path.clone(), item.node.at));
            }
        }
    }
    let Some(field) = ports.or(expose) else { return Vec::new() };
    // Sorted as in Docker, so that reordering the file does not change the spec.
    found.sort_by_key(|(port, _, _)| (port.container_port, port.protocol, published(port)));
    origins.add("spec.ports", &field.path, field.node.at);
    for (position, (_, path, at)) in found.iter().enumerate() {
        origins.add(format!("spec.ports[{position}]"), path, *at);
    }
    found.into_iter().map(|(port, _, _)| port).collect()
}

fn published(port: &PortSpec) -> Option<u16> {
    match port.publish {
        PortPublishing::Ingress { port } => port,
        PortPublishing::Host { port } => Some(port),
    }
}

/// `80`, `8000-8010`, `53/udp`.
fn exposed(item: &Field<'_>, report: &mut DiagnosticReport) -> Vec<PortSpec> {
    let ports = short(item, report).unwrap_or_default();
    if ports.iter().any(|port| published(port).is_some()) {
        item.error(report, "to publish a port, list it under ports");
    }
    ports
}

fn short(item: &Field<'_>, report: &mut DiagnosticReport) -> Option<Vec<PortSpec>> {
    let text = item.text(report)?;
    let ShortPortSyntax { address, ports } =
        parse_short(&text).map_err(|message| item.error(report, message)).ok()?;
    if let Some(address) = address {
        check_address(item, address, report);
    }
    Some(ports)
}

/// Warns about a bind address, because every port is open on all addresses.
fn check_address(field: &Field<'_>, address: IpAddr, report: &mut DiagnosticReport) {
    if !address.is_unspecified() {
        field.warn(report, format!("the address {address} {ADDRESS_IGNORED}"));
    }
}

/// A port in the short form.
#[derive(Debug, PartialEq, Eq)]
struct ShortPortSyntax {
    address: Option<IpAddr>,
    ports: Vec<PortSpec>,
}

/// `80`, `8080:80`, `8000-8010:80-90/udp`, `8000-8010:80`, `127.0.0.1:8080:80`.
fn parse_short(text: &str) -> Result<ShortPortSyntax, String> {
    let (ports, protocol) = match text.split_once('/') {
        Some((ports, name)) => {
            let known = PROTOCOLS.iter().find(|(known, _)| *known == name.to_lowercase());
            let (_, protocol) =
                known.ok_or_else(|| format!("the protocol {name:?} is not one of tcp, udp"))?;
            (ports, *protocol)
        }
        None => (text, Protocol::Tcp),
    };
    let (outside, target) =
        ports.rsplit_once(':').map_or((None, ports), |(outside, target)| (Some(outside), target));
    let (address, outside) = match outside.and_then(|outside| outside.rsplit_once(':')) {
        Some((address, port)) => (Some(parse_address(address)?), Some(port)),
        None => (None, outside),
    };
    let target = range(target)?;
    let outside = outside.filter(|outside| !outside.is_empty()).map(range).transpose()?;
    let pairs: Vec<(u16, Option<u16>)> = match outside {
        None => target.map(|port| (port, None)).collect(),
        Some(outside) if outside.len() == target.len() => target.zip(outside.map(Some)).collect(),
        Some(outside) if target.len() == 1 => outside.map(|port| (*target.start(), Some(port))).collect(),
        Some(_) => return Err(format!("the two ranges in {text} differ in length")),
    };
    let port = |(container_port, port)| PortSpec {
        container_port,
        protocol,
        publish: PortPublishing::Ingress { port },
    };
    Ok(ShortPortSyntax { address, ports: pairs.into_iter().map(port).collect() })
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| format!("{text:?} is not an IP address: use PUBLISHED:TARGET, such as 8080:80"))
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |part: &str| {
        let number = part.parse::<u16>().ok().filter(|number| *number > 0);
        number.ok_or_else(|| format!("{part:?} is not a valid port: use a number from 1 to 65535"))
    };
    let (start, end) = match text.split_once('-') {
        Some((start, end)) => (port(start)?, port(end)?),
        None => (port(text)?, port(text)?),
    };
    if start > end {
        return Err(format!("the range {text} ends before it starts"));
    }
    if end - start >= MAX_RANGE {
        return Err(format!("the range {text} has more than {MAX_RANGE} ports"));
    }
    Ok(start..=end)
}

fn long(item: &Field<'_>, report: &mut DiagnosticReport) -> Option<PortSpec> {
    let section = item.section(keys::PORT, report)?;
    let protocol = section.get("protocol").map(|field| field.choice(&PROTOCOLS, report));
    let is_host = section
        .get("mode")
        .map(|field| field.choice(&[("ingress", false), ("host", true)], report))
        .unwrap_or(Some(false));
    let number = |field: Field<'_>, low: u64, report: &mut DiagnosticReport| {
        field.integer(low, 65_535, report).and_then(|number| u16::try_from(number).ok())
    };
    let outside = section.get("published").map(|field| number(field, 0, report));
    let Some(target) = section.get("target") else {
        item.error(report, "target is required: the container port");
        return None;
    };
    let container_port = number(target, 1, report)?;
    let outside = match outside {
        Some(number) => Some(number?).filter(|number| *number > 0),
        None => None,
    };
    let publish = match (is_host?, outside) {
        (true, Some(port)) => PortPublishing::Host { port },
        // In host mode without a published port, Docker chooses a node port. In Skein every instance gets its own port.
        (_, port) => PortPublishing::Ingress { port },
    };
    Some(PortSpec { container_port, protocol: protocol.unwrap_or(Some(Protocol::Tcp))?, publish })
}

/// Identifies a port as clients see it. If several files publish it, the last one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PortIdentity {
    /// `None` if it is not published. It is then identified by the port in the container.
    published: Option<u16>,
    target: Option<u16>,
    protocol: Protocol,
}

impl From<&PortSpec> for PortIdentity {
    fn from(port: &PortSpec) -> Self {
        let published = published(port);
        let target = if published.is_some() { None } else { Some(port.container_port) };
        Self { published, target, protocol: port.protocol }
    }
}

/// Returns the ports that an item of `ports` publishes, or none if it cannot be parsed.
pub fn port_identities(item: &YamlNode) -> Vec<PortIdentity> {
    let ignored = &mut DiagnosticReport::default();
    let field = Field { path: String::new(), at: item.at, node: item };
    match &item.value {
        YamlValue::Map(_) => long(&field, ignored).iter().map(PortIdentity::from).collect(),
        _ => short(&field, ignored).unwrap_or_default().iter().map(PortIdentity::from).collect(),
    }
}

/// Removes the `taken` ports from an item of `ports`. The rest of a range is split into individual ports.
pub fn without(item: YamlNode, taken: &HashSet<PortIdentity>) -> Vec<YamlNode> {
    let named = port_identities(&item);
    let is_free = |port: &PortIdentity| !taken.contains(port);
    if named.iter().all(is_free) {
        return vec![item];
    }
    let YamlValue::Scalar(Scalar { text, .. }) = &item.value else { return Vec::new() };
    let Ok(short) = parse_short(text) else { return vec![item] };
    let single = |port: &PortSpec| {
        let outside = published(port).map(|port| format!("{port}:")).unwrap_or_default();
        let text = format!("{outside}{}/{}", port.container_port, port.protocol);
        YamlNode { at: item.at, value: YamlValue::Scalar(Scalar { text, plain: false }), tag: None }
    };
    short.ports.iter().filter(|port| is_free(&PortIdentity::from(*port))).map(single).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ingress(container_port: u16, port: Option<u16>, protocol: Protocol) -> PortSpec {
        PortSpec { container_port, protocol, publish: PortPublishing::Ingress { port } }
    }

    #[test]
    fn parses_short_syntax() {
        use Protocol::{Tcp, Udp};
        for (text, ports) in [
            ("80", vec![ingress(80, None, Tcp)]),
            ("8080:80", vec![ingress(80, Some(8080), Tcp)]),
            (":80", vec![ingress(80, None, Tcp)]),
            ("53:53/udp", vec![ingress(53, Some(53), Udp)]),
            ("53:53/TCP", vec![ingress(53, Some(53), Tcp)]),
            ("80-81", vec![ingress(80, None, Tcp), ingress(81, None, Tcp)]),
            ("90-91:80-81", vec![ingress(80, Some(90), Tcp), ingress(81, Some(91), Tcp)]),
            ("90-91:80", vec![ingress(80, Some(90), Tcp), ingress(80, Some(91), Tcp)]),
            ("0.0.0.0:8080:80", vec![ingress(80, Some(8080), Tcp)]),
            ("[::]:8080:80", vec![ingress(80, Some(8080), Tcp)]),
            ("127.0.0.1:8080:80", vec![ingress(80, Some(8080), Tcp)]),
            ("127.0.0.1::80", vec![ingress(80, None, Tcp)]),
            ("[::1]:8080:80", vec![ingress(80, Some(8080), Tcp)]),
        ] {
            assert_eq!(parse_short(text).map(|short| short.ports), Ok(ports), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_short_syntax() {
        for (text, error) in [
            ("", "not a valid port"),
            ("http", "not a valid port"),
            ("0", "not a valid port"),
            ("70000", "not a valid port"),
            ("80:", "not a valid port"),
            ("80/sctp", "not one of tcp, udp"),
            ("91-90:80-81", "ends before it starts"),
            ("90-92:80-81", "differ in length"),
            ("1-5000", "more than 1024"),
            ("localhost:8080:80", "not an IP address"),
        ] {
            let found = parse_short(text).expect_err(text);
            assert!(found.contains(error), "{text}: {found}");
        }
    }
}
