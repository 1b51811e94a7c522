//! Conversions of the assignments that the leader sends to an agent.

use skein_common::{
    InstanceId,
    instance::assignment::{Assignment, AssignmentContent, AssignmentUpdate, ReportedFacts},
    routed::InstanceNetwork,
    service::{ContainerSpec, Generation, RestartPolicy},
};

use super::{InvalidMessage, mirrored::checked, parse, required};
use crate::v1;

field!(Generation, u64, |generation| generation.0, |wire| Generation(wire));
mirror_checked!(ReportedFacts <=> v1::Known { was_ready, completed, readiness, restarts });

mirror_checked! {
    Assignment <=> v1::Assignment {
        instance as instance_id, service as service_id, depends_on, service_name, stack, slot, generation,
        desired, ports, is_named, resizable, fenced, exclusive_sources, route_ports, priority, devices,
        anonymous_volumes, may_sleep, lineage, container_name, declared_ports, never_starts, awaits_creation,
        must_listen, replaceable, expected_volumes,
    }
    to_wire(assignment) {
        container: Some((&assignment.container).into()),
        limit: Some(assignment.resources.limit.into()),
        reservation: Some(assignment.resources.reservation.into()),
        pids: assignment.resources.pids,
        restart: Some((&assignment.restart).into()),
        address: assignment.network.address().map(|address| address.to_string()),
        host_network: assignment.network == InstanceNetwork::Host,
        awaits_listener: assignment.awaited_ports.is_some(),
        awaited_ports: assignment.awaited_ports.iter().flatten().copied().map(u32::from).collect(),
        attempt: assignment.attempt,
        known: (assignment.known != ReportedFacts::default()).then(|| (&assignment.known).into()),
    }
    from_wire(wire) {
        container: ContainerSpec::try_from(required("container", wire.container)?)
            .map_err(|violations| InvalidMessage::invalid("container", violations))?,
        restart: RestartPolicy::try_from(wire.restart.unwrap_or_default())
            .map_err(|violations| InvalidMessage::invalid("restart", violations))?,
        resources: v1::ResourceRequirements { reservation: wire.reservation, limit: wire.limit, pids: wire.pids }
            .into(),
        network: match wire.address {
            Some(address) => InstanceNetwork::Routed(parse("address", &address)?),
            None if wire.host_network => InstanceNetwork::Host,
            None => InstanceNetwork::HostPorts,
        },
        awaited_ports: wire.awaits_listener.then_some(checked("awaited_ports", wire.awaited_ports)?),
        attempt: wire.attempt.max(1),
        known: wire.known.map(ReportedFacts::try_from).transpose()?.unwrap_or_default(),
    }
}

impl From<&AssignmentUpdate> for v1::session_response::Message {
    fn from(update: &AssignmentUpdate) -> Self {
        let (term, generation) = (update.term, update.generation);
        match &update.content {
            AssignmentContent::Full(assignments) => Self::Set(v1::AssignmentSet {
                term,
                generation,
                assignments: assignments.iter().map(v1::Assignment::from).collect(),
                more: false,
                served: None,
            }),
            AssignmentContent::Delta { from, upserts, removals } => Self::Delta(v1::AssignmentDelta {
                term,
                generation,
                from_generation: *from,
                upserts: upserts.iter().map(v1::Assignment::from).collect(),
                removals: removals.iter().map(InstanceId::to_string).collect(),
            }),
        }
    }
}

fn assignments(wire: Vec<v1::Assignment>) -> Result<Vec<Assignment>, InvalidMessage> {
    wire.into_iter().map(Assignment::try_from).collect()
}

impl TryFrom<v1::AssignmentSet> for AssignmentUpdate {
    type Error = InvalidMessage;

    fn try_from(wire: v1::AssignmentSet) -> Result<Self, InvalidMessage> {
        let content = AssignmentContent::Full(assignments(wire.assignments)?);
        Ok(Self { term: wire.term, generation: wire.generation, content })
    }
}

impl TryFrom<v1::AssignmentDelta> for AssignmentUpdate {
    type Error = InvalidMessage;

    fn try_from(wire: v1::AssignmentDelta) -> Result<Self, InvalidMessage> {
        let content = AssignmentContent::Delta {
            from: wire.from_generation,
            upserts: assignments(wire.upserts)?,
            removals: wire.removals.iter().map(|text| parse("removals", text)).collect::<Result<_, _>>()?,
        };
        Ok(Self { term: wire.term, generation: wire.generation, content })
    }
}
