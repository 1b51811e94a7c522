//! Docker labels that identify a container's owner, instance and attempt.
//!
//! Invariant: a container that does not have both the owner's cluster label and its node label is foreign, and nothing
//! in `docker` acts on it. `read` returns what `write` wrote.

use std::{collections::HashMap, str::FromStr};

use skein_common::{InstanceId, service::Generation};

use super::super::{ContainerIdentity, Owner};

const CLUSTER: &str = "io.skein.cluster";
/// Every container that an agent created has this label.
pub(super) const OWNED: &str = CLUSTER;
const NODE: &str = "io.skein.node";
const SERVICE: &str = "io.skein.service";
const SERVICE_NAME: &str = "io.skein.service-name";
pub(super) const STACK: &str = "io.skein.stack";
const SLOT: &str = "io.skein.slot";
pub(super) const INSTANCE: &str = "io.skein.instance";
const ATTEMPT: &str = "io.skein.attempt";
const GENERATION: &str = "io.skein.generation";
/// The volumes of a container that the agent has named, separated by commas, or [`TEMPORARY`].
pub(super) const ANONYMOUS_VOLUMES: &str = "io.skein.anonymous-volumes";
/// Starts the [`ORIGIN`] of a volume that the agent has filled, whose files are therefore not from an image.
pub(super) const AGENT_ORIGIN: &str = "agent-";
pub(super) const TEMPORARY: &str = "-";
/// A volume label: see `ObservedVolume::origin`. The engine ignores the labels of a mount if the volume exists.
pub(super) const ORIGIN: &str = "io.skein.origin";
/// A volume label: the name of the volume whose previous content this one holds.
const MOVED_FROM: &str = "io.skein.moved-from";

/// Adds our labels to the user's; ours take precedence.
pub(super) fn write(labels: &mut HashMap<String, String>, owner: Owner, identity: &ContainerIdentity) {
    let ours = [
        (CLUSTER, owner.cluster.to_string()),
        (NODE, owner.node.to_string()),
        (SERVICE, identity.service.to_string()),
        (SERVICE_NAME, identity.service_name.clone()),
        (SLOT, identity.slot.to_string()),
        (INSTANCE, identity.instance.to_string()),
        (ATTEMPT, identity.attempt.to_string()),
        (GENERATION, identity.generation.to_string()),
    ];
    labels.extend(ours.map(|(name, value)| (name.to_owned(), value)));
}

/// The labels without the user's and the image's.
pub(super) fn ours(labels: &HashMap<String, String>) -> HashMap<String, String> {
    let ours = labels.iter().filter(|(name, _)| name.starts_with("io.skein."));
    ours.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns values for the engine's `label` filter that select the owner's containers, or only one instance's
/// containers.
pub(super) fn filter(owner: Owner, only: Option<InstanceId>) -> Vec<String> {
    let owners = [format!("{CLUSTER}={}", owner.cluster), format!("{NODE}={}", owner.node)];
    owners.into_iter().chain(only.map(|instance| format!("{INSTANCE}={instance}"))).collect()
}

/// Selects the containers that share anonymous volumes with this one.
pub(super) fn replica_filter(owner: Owner, identity: &ContainerIdentity) -> Vec<String> {
    let ContainerIdentity { service, slot, generation, .. } = identity;
    let own =
        [format!("{SERVICE}={service}"), format!("{SLOT}={slot}"), format!("{GENERATION}={generation}")];
    filter(owner, None).into_iter().chain(own).collect()
}

/// Returns the owner of a container; `None` = no agent created it.
pub(super) fn owner(labels: &HashMap<String, String>) -> Option<Owner> {
    Some(Owner { cluster: field(labels, CLUSTER)?, node: field(labels, NODE)? })
}

/// Adds the owner labels to the user's volume labels.
pub(super) fn write_owner(labels: &mut HashMap<String, String>, owner: Owner) {
    labels.insert(CLUSTER.to_owned(), owner.cluster.to_string());
    labels.insert(NODE.to_owned(), owner.node.to_string());
}

/// Adds the container for which a volume is created.
pub(super) fn write_origin(labels: &mut HashMap<String, String>, user: &ContainerIdentity) {
    labels.insert(ORIGIN.to_owned(), format!("{}.{}", user.instance, user.attempt));
}

/// Returns the labels of a volume that the agent creates itself.
pub(super) fn of_volume(owner: Owner, moved_from: Option<&str>) -> HashMap<String, String> {
    let mut labels = HashMap::new();
    write_owner(&mut labels, owner);
    labels.extend(moved_from.map(|name| (MOVED_FROM.to_owned(), name.to_owned())));
    labels
}

/// Returns the name of the volume whose previous content this one holds.
pub(super) fn moved_from(labels: &HashMap<String, String>) -> Option<String> {
    labels.get(MOVED_FROM).cloned()
}

/// Whether the owner created the container.
pub(super) fn belongs_to(labels: &HashMap<String, String>, owner: Owner) -> bool {
    field(labels, CLUSTER) == Some(owner.cluster) && field(labels, NODE) == Some(owner.node)
}

/// Returns `None` if a label is missing or invalid.
pub(super) fn read(labels: &HashMap<String, String>) -> Option<ContainerIdentity> {
    Some(ContainerIdentity {
        instance: field(labels, INSTANCE)?,
        attempt: field(labels, ATTEMPT)?,
        service: field(labels, SERVICE)?,
        service_name: labels.get(SERVICE_NAME)?.clone(),
        slot: field(labels, SLOT)?,
        generation: Generation(field(labels, GENERATION)?),
    })
}

fn field<T: FromStr>(labels: &HashMap<String, String>, name: &str) -> Option<T> {
    labels.get(name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use skein_common::{ClusterId, NodeId, ServiceId};

    use super::*;

    fn identity() -> ContainerIdentity {
        ContainerIdentity {
            instance: InstanceId::from_random(1),
            attempt: 2,
            service: ServiceId::from_random(3),
            service_name: "web".to_owned(),
            slot: 4,
            generation: Generation(5),
        }
    }

    const OWNER: fn(u64, u64) -> Owner =
        |cluster, node| Owner { cluster: ClusterId::from_random(cluster), node: NodeId::from_random(node) };

    #[test]
    fn container_labels_round_trip() {
        let mut labels = HashMap::from([("io.skein.node".to_owned(), "a lie".to_owned())]);
        write(&mut labels, OWNER(1, 2), &identity());
        assert_eq!(read(&labels), Some(identity()));
        assert!(belongs_to(&labels, OWNER(1, 2)));
        assert!(!belongs_to(&labels, OWNER(1, 3)), "another node");
        assert!(!belongs_to(&labels, OWNER(3, 2)), "another cluster");
    }

    #[test]
    fn missing_or_invalid_label_yields_no_identity() {
        for name in [SERVICE, SERVICE_NAME, SLOT, INSTANCE, ATTEMPT, GENERATION] {
            let mut labels = HashMap::new();
            write(&mut labels, OWNER(1, 2), &identity());
            labels.remove(name);
            assert_eq!(read(&labels), None, "{name} missing");
            if name != SERVICE_NAME {
                labels.insert(name.to_owned(), "?".to_owned());
                assert_eq!(read(&labels), None, "{name} broken");
            }
        }
    }
}
