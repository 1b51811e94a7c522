//! Table rows for TLS certificates.

use skein_common::Timestamp;
use skein_proto::v1::Certificate;

use super::{TableRow, text};

/// The last error, or otherwise the first one that a node reports.
pub fn problem(certificate: &Certificate) -> String {
    match certificate.nodes.iter().find(|node| !node.error.is_empty()) {
        Some(node) if certificate.last_error.is_empty() => format!("node {}: {}", node.node_name, node.error),
        _ => certificate.last_error.clone(),
    }
}

impl TableRow for Certificate {
    columns!(|certificate, now| {
        let ahead = |at: Timestamp| (at > now).then(|| format!("in {}", text::duration(at.since(now))));
        let expires = text::instant(certificate.expires_at.as_ref())
            .map(|at| ahead(at).unwrap_or_else(|| format!("{} ago", text::duration(now.since(at)))));
        let next = text::instant(certificate.next_attempt_at.as_ref())
            .map(|at| ahead(at).unwrap_or_else(|| "now".to_owned()));
        let current = certificate.nodes.iter().filter(|node| node.current).count();
        let users: Vec<_> = certificate
            .services
            .iter()
            .map(String::as_str)
            .chain(certificate.console.then_some("(console)"))
            .collect();
        [
            column("HOST", certificate.name()),
            column("SOURCE", certificate.source.clone()),
            column("STATE", text::enum_word(certificate.state().as_str_name(), "CERTIFICATE_STATE_")),
            column(
                "NODES",
                if certificate.nodes.is_empty() {
                    String::new()
                } else {
                    format!("{current}/{}", certificate.nodes.len())
                },
            ),
            column("EXPIRES", expires.unwrap_or_default()),
            column("NEXT ATTEMPT", next.unwrap_or_default()),
            wide("USED BY", users.join(",")),
            wide("ISSUER", certificate.issuer.clone()),
            column("LAST ERROR", problem(certificate)),
        ]
    });

    name_and_json!(|row| if row.host.is_empty() { "*".to_owned() } else { row.host.clone() }, "Certificate");
}
