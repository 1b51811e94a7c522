//! Warns about `tasks.NAME` in commands and variables. In Swarm it resolves to the containers of a service, in Skein to
//! their nodes.
//!
//! Invariant: there is no warning if the port is published with `mode: host`, because then both addresses work.

use std::collections::HashMap;

use skein_common::service::PortPublishing;

use super::{StackService, diagnostic::DiagnosticReport};

const TASKS: &str = "tasks.";

/// An occurrence of `tasks.NAME` or `tasks.NAME:PORT` in a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TaskName<'a> {
    name: &'a str,
    port: Option<u16>,
}

/// Warns about every string that expects container addresses.
pub fn check(services: &[StackService], report: &mut DiagnosticReport) {
    let mut names: HashMap<&str, &StackService> = HashMap::new();
    for service in services.iter().rev() {
        names.extend([(service.key.as_str(), service), (service.spec.name.as_str(), service)]);
    }
    for service in services {
        let container = &service.spec.container;
        for (field, texts) in [
            ("spec.container.entrypoint", container.entrypoint.iter().collect::<Vec<_>>()),
            ("spec.container.command", container.command.iter().collect()),
            ("spec.container.environment", container.environment.values().collect()),
        ] {
            let Some(origin) = service.origins.find(field) else { continue };
            for asked in texts.into_iter().flat_map(|text| find_task_names(text)) {
                if !is_reachable(asked, &names) {
                    report.warn(origin.at, &origin.path, warning(asked));
                }
            }
        }
    }
}

/// Returns true if the port is open on the nodes, or the match is not a task name. A match without a port counts as a
/// task name only if the files define the service.
fn is_reachable(asked: TaskName<'_>, services: &HashMap<&str, &StackService>) -> bool {
    let Some(service) = services.get(asked.name) else { return asked.port.is_none() };
    service.spec.ports.iter().any(|known| match known.publish {
        PortPublishing::Host { port } => asked.port.is_none_or(|asked| asked == port),
        PortPublishing::Ingress { .. } => false,
    })
}

fn warning(TaskName { name, port }: TaskName<'_>) -> String {
    let port = port.map_or_else(|| "a port".to_owned(), |port| format!("port {port}"));
    format!(
        "tasks.{name} resolves to nodes, not to containers: {port} is open on those nodes only if {name} publishes it \
         with mode: host. The instance ports are listed in the SRV records for _tcp.tasks.{name}"
    )
}

fn find_task_names(text: &str) -> impl Iterator<Item = TaskName<'_>> {
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    text.match_indices(TASKS).filter_map(move |(start, _)| {
        if text[..start].ends_with(|c: char| is_of_name(c) || c == '.') {
            return None;
        }
        let rest = &text[start + TASKS.len()..];
        let (name, rest) = rest.split_at(rest.find(|c| !is_of_name(c)).unwrap_or(rest.len()));
        let digits = rest.strip_prefix(':').unwrap_or_default();
        let digits = &digits[..digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len())];
        (!name.is_empty()).then(|| TaskName { name, port: digits.parse().ok() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_task_names_in_strings() {
        for (text, expected) in [
            ("tcp://tasks.agent:9001", vec![("agent", Some(9001))]),
            ("tasks.agent", vec![("agent", None)]),
            ("tasks.a:1,tasks.shop_b-2:2/x", vec![("a", Some(1)), ("shop_b-2", Some(2))]),
            ("tasks.agent:port", vec![("agent", None)]),
            ("celery -A shop.tasks.app", vec![]),
            ("my-tasks.agent:1", vec![]),
            ("tasks.", vec![]),
            ("tasks", vec![]),
        ] {
            let found: Vec<_> = find_task_names(text).map(|asked| (asked.name, asked.port)).collect();
            assert_eq!(found, expected, "{text}");
        }
    }
}
