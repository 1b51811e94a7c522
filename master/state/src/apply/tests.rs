//! Table tests of what each command does: given, when, then.

mod nodes;
mod runs;

use std::{sync::Arc, time::Duration};

use skein_common::{
    InstanceId, NodeId, Revision, ServiceId,
    instance::{
        AttemptProgress, DesiredState, Instance, InstancePhase, ObservedState, ReadinessCounter,
        ReportedStatus, Slot,
    },
    node::{Availability, Liveness},
    service::{Generation, PortPublishing, ServiceSpec},
};
use skein_master_planner::PlanScope;

use super::{MAX_EVENTS, idempotent_requests};
use crate::{
    CommandKind, CommandOutcome, FeatureLevel, Rejection, StateChange,
    command::{AgentInstanceReport, DesiredChange, NewInstance, ObjectKind, Placement, Plan, RequestKey},
    invariant,
    state::AppliedCommand,
    testing::{Cluster, GIB, global, node, publishing, replicated, reserving, spec, with_image},
};

fn new_id(cluster: &mut Cluster) -> ServiceId {
    ServiceId::from_random(cluster.bits())
}

fn create(cluster: &mut Cluster, spec: ServiceSpec) -> AppliedCommand {
    let id = new_id(cluster);
    cluster.apply(CommandKind::CreateService { id, spec: Arc::new(spec) })
}

fn update(id: ServiceId, expected: Option<u64>, spec: ServiceSpec) -> CommandKind {
    CommandKind::UpdateService { id, expected: expected.map(Revision), spec: Arc::new(spec) }
}

/// The message of a precondition that failed.
fn refused(applied: &AppliedCommand) -> &str {
    match &applied.outcome {
        Err(Rejection::FailedPrecondition { message, .. }) => message,
        other => panic!("not refused: {other:?}"),
    }
}

fn reasons(applied: &AppliedCommand) -> Vec<&str> {
    let event = |change: &'_ StateChange| matches!(change, StateChange::Event(_));
    let events = applied.changes.iter().filter(|change| event(change));
    events.map(|c| if let StateChange::Event(e) = c { e.reason.as_str() } else { "" }).collect()
}

fn assert_invariants(cluster: &Cluster) {
    assert_eq!(invariant::check(&cluster.state), []);
}

/// A cluster with one service of one placed instance.
fn with_instance() -> (Cluster, ServiceId, InstanceId) {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(spec("web"));
    cluster.plan_out();
    let id = cluster.live(service)[0].id;
    (cluster, service, id)
}

fn instance(cluster: &Cluster, id: InstanceId) -> Instance {
    Instance::clone(cluster.state.instance(id).expect("the instance"))
}

#[test]
fn cluster_bootstrap_is_idempotent() {
    let mut cluster = Cluster::default();
    let first = skein_common::ClusterId::from_random(7);
    for id in [first, skein_common::ClusterId::from_random(8)] {
        let applied =
            cluster.apply(CommandKind::FormCluster { id, level: FeatureLevel::FIRST, routed: false });
        assert_eq!(applied.outcome, Ok(CommandOutcome::Cluster(first)));
    }
    assert_eq!(cluster.state.cluster_id(), Some(first));
    assert_eq!(cluster.state.events().count(), 1);
}

#[test]
fn service_creation_requires_a_unique_name() {
    let mut cluster = Cluster::new(0);
    let applied = create(&mut cluster, replicated("web", 3));
    assert_eq!(reasons(&applied), ["ServiceCreated"]);
    let service = cluster.state.service_by_name("web").cloned().expect("created");
    assert_eq!((service.generation, service.deleting), (Generation(1), false));
    assert_eq!(service.created_revision, cluster.state.revision());
    let again = create(&mut cluster, spec("web"));
    let exists = Rejection::AlreadyExists { kind: ObjectKind::Service, name: "web".to_owned() };
    assert_eq!(again, AppliedCommand { outcome: Err(exists), changes: Vec::new() });
    let same = CommandKind::CreateService { id: service.id, spec: Arc::new(spec("other")) };
    assert!(matches!(cluster.apply(same).outcome, Err(Rejection::AlreadyExists { .. })));
    assert_invariants(&cluster);
}

#[test]
fn invalid_spec_is_rejected_with_all_violations() {
    let mut cluster = Cluster::new(0);
    let mut wrong = spec("-");
    wrong.container.image = String::new();
    let Err(Rejection::Invalid { violations }) = create(&mut cluster, wrong).outcome else {
        panic!("accepted");
    };
    let fields: Vec<_> = violations.iter().map(|violation| violation.field.as_str()).collect();
    assert_eq!(fields, ["spec.name", "spec.container.image"]);
    assert_eq!(cluster.state.services().count(), 0);
}

#[test]
fn a_published_port_belongs_to_one_service() {
    let mut cluster = Cluster::new(0);
    let port = |name, port| publishing(spec(name), 80, PortPublishing::Ingress { port });
    assert!(create(&mut cluster, port("a", Some(8080))).outcome.is_ok());
    let taken = create(&mut cluster, port("b", Some(8080)));
    assert_eq!(refused(&taken), "spec.ports[0].published_port: 8080/tcp is published by service a");
    assert!(create(&mut cluster, port("c", None)).outcome.is_ok());
    // An update has released the port, so it is free.
    let a = cluster.state.service_by_name("a").unwrap().id;
    cluster.update(a, port("a", Some(9090)));
    assert!(create(&mut cluster, port("b", Some(8080))).outcome.is_ok());
    assert_invariants(&cluster);
}

#[test]
fn update_bumps_generation_and_revision_only_when_needed() {
    let base = || replicated("web", 2);
    let mut labelled = base();
    labelled.labels.insert("a".to_owned(), "b".to_owned());
    for (given, generation, modified) in [
        (base(), 1, false),
        (labelled, 1, true),
        (replicated("web", 5), 1, true),
        (with_image(base(), "skein-sample:2"), 2, true),
        (reserving(base(), 100, 0), 2, true),
    ] {
        let mut cluster = Cluster::new(0);
        let id = cluster.create(base());
        let before = cluster.state.service(id).cloned().unwrap();
        let applied = cluster.apply(update(id, None, given.clone()));
        let after = cluster.state.service(id).cloned().unwrap();
        assert_eq!(applied.outcome, Ok(CommandOutcome::Service(id)));
        assert_eq!(after.generation, Generation(generation), "{given:?}");
        assert_eq!(after.modified_revision != before.modified_revision, modified);
        assert_eq!(applied.changes.is_empty(), !modified);
        assert_eq!(cluster.state.spec(id, after.generation), Some(&after.spec));
        assert_invariants(&cluster);
    }
}

#[test]
fn update_cannot_change_name_or_mode() {
    for (given, says) in [(spec("other"), "spec.name"), (global("web"), "spec.mode")] {
        let mut cluster = Cluster::new(0);
        let id = cluster.create(spec("web"));
        let applied = cluster.apply(update(id, None, given));
        assert!(refused(&applied).starts_with(says), "{applied:?}");
    }
}

#[test]
fn stale_etags_and_unknown_ids_are_rejected() {
    let mut cluster = Cluster::new(1);
    let id = cluster.create(spec("web"));
    let current = cluster.state.service(id).unwrap().modified_revision;
    let stale = Some(Revision(current.0 - 1));
    let node = cluster.node("n1");
    let nobody = ServiceId::from_random(5);
    for (kind, service_or_node) in [
        (update(id, stale.map(|r| r.0), replicated("web", 2)), ObjectKind::Service),
        (CommandKind::ScaleService { id, expected: stale, replicas: 2, stops: true }, ObjectKind::Service),
        (CommandKind::DeleteService { id, expected: stale }, ObjectKind::Service),
        (
            CommandKind::UpdateNode {
                id: node,
                expected: Some(Revision(0)),
                availability: None,
                labels: None,
                drain_within: None,
            },
            ObjectKind::Node,
        ),
        (CommandKind::DeleteNode { id: node, expected: Some(Revision(0)), force: true }, ObjectKind::Node),
    ] {
        let outcome = cluster.apply(kind).outcome;
        assert!(
            matches!(&outcome, Err(Rejection::StaleEtag { kind, .. }) if *kind == service_or_node),
            "{outcome:?}"
        );
    }
    for kind in [
        update(nobody, None, spec("web")),
        CommandKind::ScaleService { id: nobody, expected: None, replicas: 2, stops: true },
        CommandKind::DeleteService { id: nobody, expected: None },
        CommandKind::DeleteNode { id: NodeId::from_random(5), expected: None, force: false },
    ] {
        assert!(matches!(cluster.apply(kind).outcome, Err(Rejection::NotFound { .. })));
    }
    cluster.accept(CommandKind::ScaleService { id, expected: Some(current), replicas: 2, stops: true });
}

#[test]
fn scaling_changes_replicas_only() {
    let mut cluster = Cluster::new(0);
    let id = cluster.create(spec("web"));
    let applied = cluster.accept(CommandKind::ScaleService { id, expected: None, replicas: 3, stops: true });
    assert_eq!(reasons(&applied), ["ServiceScaled"]);
    assert_eq!(cluster.state.service(id).unwrap().spec.replicas(), Some(3));
    assert_eq!(
        cluster.accept(CommandKind::ScaleService { id, expected: None, replicas: 3, stops: true }).changes,
        []
    );
    let everywhere = cluster.create(global("agent"));
    let applied =
        cluster.apply(CommandKind::ScaleService { id: everywhere, expected: None, replicas: 3, stops: true });
    assert!(refused(&applied).contains("is a global service"));
    let applied =
        cluster.apply(CommandKind::ScaleService { id, expected: None, replicas: u32::MAX, stops: true });
    assert!(matches!(applied.outcome, Err(Rejection::Invalid { .. })));
}

#[test]
fn a_service_being_deleted_keeps_its_name() {
    let (mut cluster, service, _) = with_instance();
    cluster.accept(CommandKind::DeleteService { id: service, expected: None });
    assert_eq!(cluster.accept(CommandKind::DeleteService { id: service, expected: None }).changes, []);
    for kind in [
        CommandKind::CreateService { id: ServiceId::from_random(5), spec: Arc::new(spec("web")) },
        update(service, None, spec("web")),
        CommandKind::ScaleService { id: service, expected: None, replicas: 2, stops: true },
    ] {
        let applied = cluster.apply(kind);
        assert!(refused(&applied).contains("is being deleted"));
    }
    cluster.settle();
    assert!(cluster.state.service(service).is_none());
    cluster.create(spec("web"));
    assert_invariants(&cluster);
}

#[test]
fn retried_request_returns_the_original_response() {
    let mut cluster = Cluster::new(0);
    let key = |fingerprint| Some(RequestKey { id: "r1".to_owned(), fingerprint });
    let kind = |cluster: &mut Cluster| CommandKind::CreateService {
        id: new_id(cluster),
        spec: Arc::new(spec("web")),
    };
    let (first, second) = (kind(&mut cluster), kind(&mut cluster));
    let answer = cluster.apply_as(key(1), first).outcome;
    let repeated = cluster.apply_as(key(1), second.clone());
    assert_eq!(repeated, AppliedCommand { outcome: answer, changes: Vec::new() });
    let reused = cluster.apply_as(key(2), second.clone()).outcome;
    assert_eq!(reused, Err(Rejection::RequestIdReused { id: "r1".to_owned() }));
    assert_eq!(cluster.state.services().count(), 1);
    cluster.pass(idempotent_requests::KEEP_REQUESTS + Duration::from_millis(1));
    assert!(matches!(cluster.apply_as(key(1), second).outcome, Err(Rejection::AlreadyExists { .. })));
    assert_invariants(&cluster);
}

#[test]
fn requests_and_events_are_bounded() {
    let mut cluster = Cluster::new(1);
    let id = cluster.node("n1");
    for number in 0..=idempotent_requests::MAX_REQUESTS {
        let key = RequestKey { id: number.to_string(), fingerprint: 0 };
        let availability = Some(if number % 2 == 0 { Availability::Paused } else { Availability::Active });
        cluster.apply_as(
            Some(key),
            CommandKind::UpdateNode { id, expected: None, availability, labels: None, drain_within: None },
        );
        cluster.pass(Duration::from_millis(1));
    }
    assert_eq!(cluster.state.requests.len(), idempotent_requests::MAX_REQUESTS);
    assert!(cluster.state.request("0").is_none());
    assert_eq!(cluster.state.events().count(), MAX_EVENTS);
    assert_eq!(cluster.state.events().next_back().map(|e| e.sequence), Some(cluster.state.last_event));
    assert_invariants(&cluster);
}

#[test]
fn cluster_time_is_monotonic() {
    let mut cluster = Cluster::new(1);
    let before = cluster.state.time();
    cluster.now = skein_common::Timestamp::from_unix_ms(5);
    cluster.create(spec("web"));
    assert_eq!(cluster.state.time(), before);
}

#[test]
fn reported_progress_is_monotonic() {
    let at = |attempt, phase| AttemptProgress { attempt, phase };
    for (given, when, moves) in [
        (at(1, InstancePhase::Running), at(1, InstancePhase::Ready), true),
        (at(1, InstancePhase::Running), at(1, InstancePhase::Starting), false),
        (at(1, InstancePhase::Running), at(1, InstancePhase::Running), false),
        (at(1, InstancePhase::Ready), at(2, InstancePhase::Assigned), true),
        (at(2, InstancePhase::Assigned), at(1, InstancePhase::Ready), false),
        (at(2, InstancePhase::Failed), at(3, InstancePhase::Assigned), false),
        (at(1, InstancePhase::Stopped), at(1, InstancePhase::Failed), false),
    ] {
        let (mut cluster, _, id) = with_instance();
        let node = cluster.node("n1");
        let report = |progress| {
            let observed = ObservedState::of(progress, skein_common::Timestamp::from_unix_ms(0));
            CommandKind::Observe {
                reports: vec![AgentInstanceReport {
                    node,
                    instance: id,
                    news: ReportedStatus::Observed(observed),
                }],
            }
        };
        cluster.accept(report(given));
        let applied = cluster.accept(report(when));
        assert_eq!(!applied.changes.is_empty(), moves, "{given} → {when}");
        assert_eq!(instance(&cluster, id).observed.progress, if moves { when } else { given });
        assert_invariants(&cluster);
    }
}

#[test]
fn readiness_advances_within_a_phase_and_emits_events() {
    let (mut cluster, service, id) = with_instance();
    let node = cluster.node("n1");
    let report = |phase, readiness, message: &str| {
        let observed = ObservedState {
            readiness: ReadinessCounter(readiness),
            message: message.to_owned(),
            ..ObservedState::of(
                AttemptProgress { attempt: 1, phase },
                skein_common::Timestamp::from_unix_ms(0),
            )
        };
        CommandKind::Observe {
            reports: vec![AgentInstanceReport {
                node,
                instance: id,
                news: ReportedStatus::Observed(observed),
            }],
        }
    };
    for (phase, readiness, then) in [
        (InstancePhase::Running, 0, (false, 0)),
        (InstancePhase::Ready, 0, (true, 0)),
        (InstancePhase::Ready, 1, (false, 1)),
        // Late and duplicate reports.
        (InstancePhase::Ready, 0, (false, 1)),
        (InstancePhase::Ready, 1, (false, 1)),
        (InstancePhase::Ready, 4, (true, 4)),
        (InstancePhase::Ready, 3, (true, 4)),
        (InstancePhase::Running, 9, (true, 4)),
        (InstancePhase::Stopping, 4, (false, 4)),
    ] {
        cluster.pass(Duration::from_secs(1));
        let before = instance(&cluster, id);
        cluster.accept(report(phase, readiness, if readiness % 2 == 1 { "HTTP 503" } else { "" }));
        let now = instance(&cluster, id);
        assert_eq!((now.is_ready(), now.observed.readiness.0), then, "{phase} {readiness}");
        assert_eq!(now.ready_since.is_some(), now.is_ready());
        if before.observed.readiness != now.observed.readiness {
            assert_ne!(before.ready_since, now.ready_since, "{phase} {readiness}: watched anew");
        }
        assert_invariants(&cluster);
    }
    let told: Vec<_> =
        cluster.state.events_after(2).map(|e| (e.reason.to_string(), e.message.clone())).collect();
    let expected = [
        ("InstanceNotReady", "web.1 on n1 is not ready: HTTP 503"),
        ("InstanceReady", "web.1 on n1 is ready again"),
    ];
    assert_eq!(told, expected.map(|(reason, message)| (reason.to_owned(), message.to_owned())));
    assert!(cluster.state.service(service).is_some());
}

#[test]
fn newer_report_updates_details_of_the_same_progress() {
    let (mut cluster, _, id) = with_instance();
    cluster.report_exit(id, InstancePhase::Pulling, None, "");
    let before = cluster.state.revision();
    cluster.pass(Duration::from_secs(1));
    cluster.report_exit(id, InstancePhase::Pulling, None, "no such image; next try in 10 s");
    let told = instance(&cluster, id);
    assert_eq!(told.observed.message, "no such image; next try in 10 s");
    assert!(told.modified_revision > before);
    cluster.now = skein_common::Timestamp::from_unix_ms(0);
    cluster.report_exit(id, InstancePhase::Pulling, None, "an older word");
    assert_eq!(instance(&cluster, id), told);
}

#[test]
fn reports_from_other_nodes_or_for_unknown_instances_are_ignored() {
    let (mut cluster, _, id) = with_instance();
    let stranger = cluster.add_node(node("n2"));
    for news in [ReportedStatus::Gone, ReportedStatus::Observed(instance(&cluster, id).observed)] {
        for (node, instance) in [(stranger, id), (cluster.node("n1"), InstanceId::from_random(5))] {
            let reports = vec![AgentInstanceReport { node, instance, news: news.clone() }];
            assert_eq!(cluster.accept(CommandKind::Observe { reports }).changes, []);
        }
    }
}

#[test]
fn gone_report_depends_on_the_desired_state() {
    for (desired, then) in [
        (DesiredState::Run, Some(InstancePhase::Failed)),
        (DesiredState::Stop, Some(InstancePhase::Stopped)),
        (DesiredState::Remove, None),
    ] {
        let (mut cluster, _, id) = with_instance();
        let change =
            DesiredChange { instance: id, desired, lost: false, only_live: false, reason: String::new() };
        cluster.accept(CommandKind::Plan(Plan { desire: vec![change], ..Plan::default() }));
        let node = cluster.node("n1");
        let reports = vec![AgentInstanceReport { node, instance: id, news: ReportedStatus::Gone }];
        cluster.accept(CommandKind::Observe { reports: reports.clone() });
        let phase = cluster.state.instance(id).map(|i| i.observed.progress.phase);
        assert_eq!(phase, then);
        assert_eq!(cluster.accept(CommandKind::Observe { reports }).changes, [], "repeated");
        assert_invariants(&cluster);
    }
}

#[test]
fn instance_reports_emit_events() {
    let (mut cluster, _, id) = with_instance();
    let at = cluster.now;
    let node = cluster.node("n1");
    let report = |attempt, phase, exit_code| {
        let observed =
            ObservedState { exit_code, ..ObservedState::of(AttemptProgress { attempt, phase }, at) };
        CommandKind::Observe {
            reports: vec![AgentInstanceReport {
                node,
                instance: id,
                news: ReportedStatus::Observed(observed),
            }],
        }
    };
    let seen = reasons(&cluster.accept(report(1, InstancePhase::Ready, None))).len();
    assert_eq!(seen, 0);
    cluster.accept(report(2, InstancePhase::Assigned, Some(1)));
    cluster.accept(report(2, InstancePhase::Failed, Some(3)));
    let told: Vec<_> =
        cluster.state.events_after(2).map(|e| (e.reason.to_string(), e.message.clone())).collect();
    let expected = [
        ("InstanceRestarted", "web.1 on n1 is restarting, attempt 2: exit code 1"),
        ("InstanceFailed", "web.1 on n1 failed: exit code 3"),
    ];
    assert_eq!(told, expected.map(|(reason, message)| (reason.to_owned(), message.to_owned())));
}

#[test]
fn stale_plan_is_skipped() {
    let full = || reserving(spec("web"), 0, 5 * GIB);
    type Spoil = fn(&mut Cluster, ServiceId);
    let cases: [(&str, Spoil); 7] = [
        ("node away", |cluster, _| cluster.judge(cluster.node("n1"), Liveness::Unknown)),
        ("node drained", |cluster, _| cluster.set_availability(cluster.node("n1"), Availability::Drained)),
        ("node gone", |cluster, _| {
            let id = cluster.node("n1");
            cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
        }),
        ("node full", |cluster, _| {
            let other = cluster.create(reserving(spec("other"), 0, 5 * GIB));
            let only = PlanScope::Only { services: [other].into(), freed: [].into(), nodes: [].into() };
            let plan = cluster.plan_for(&only);
            cluster.accept(CommandKind::Plan(plan));
        }),
        ("new generation", |cluster, id| cluster.update(id, reserving(spec("web"), 1, GIB))),
        ("being deleted", |cluster, id| {
            cluster.accept(CommandKind::DeleteService { id, expected: None });
        }),
        ("slot taken", |cluster, _| {
            cluster.step();
        }),
    ];
    for (case, spoil) in cases {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(full());
        let plan = cluster.plan();
        assert_eq!(plan.create.len(), 1);
        spoil(&mut cluster, service);
        let applied = cluster.accept(CommandKind::Plan(plan));
        assert_eq!(applied.changes, [], "{case}");
        assert_invariants(&cluster);
        assert_eq!(invariant::check_capacity(&cluster.state), []);
    }
}

#[test]
fn desired_state_is_monotonic_and_placement_happens_once() {
    let (mut cluster, service, id) = with_instance();
    let change = |desired, lost| Plan {
        desire: vec![DesiredChange { instance: id, desired, lost, only_live: false, reason: "r".to_owned() }],
        ..Plan::default()
    };
    let node = cluster.node("n1");
    let placement = Placement { instance: id, node, ports: Vec::new(), devices: Vec::new() };
    let place = Plan { place: vec![placement], ..Plan::default() };
    assert_eq!(cluster.accept(CommandKind::Plan(place)).changes, [], "it has a node");
    assert_eq!(cluster.accept(CommandKind::Plan(change(DesiredState::Remove, true))).changes, [], "not down");
    cluster.accept(CommandKind::Plan(change(DesiredState::Remove, false)));
    assert_eq!(cluster.accept(CommandKind::Plan(change(DesiredState::Stop, false))).changes, []);
    assert_eq!(instance(&cluster, id).desired, DesiredState::Remove);
    let plan = Plan { forget: vec![id], finish: vec![service], ..Plan::default() };
    assert_eq!(cluster.accept(CommandKind::Plan(plan)).changes, [], "held by a node; not deleted");
}

#[test]
fn new_instance_must_match_its_service() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(spec("web"));
    let new = |slot, generation| NewInstance {
        id: InstanceId::from_random(9),
        service,
        slot,
        generation: Generation(generation),
        placed: None,
        devices: Vec::new(),
        not_before: skein_common::Timestamp::default(),
        failures: 0,
        beside: None,
        moves_to: None,
        explanation: String::new(),
    };
    let node = cluster.node("n1");
    for (new, accepted) in [
        (new(Slot::Node(node), 1), false),
        (new(Slot::Number(1), 2), false),
        (new(Slot::Number(1), 1), true),
        (new(Slot::Number(2), 1), false),
    ] {
        let plan = Plan { create: vec![new.clone()], ..Plan::default() };
        assert_eq!(!cluster.accept(CommandKind::Plan(plan)).changes.is_empty(), accepted, "{new:?}");
        assert_invariants(&cluster);
    }
}

#[test]
fn changes_list_each_object_once() {
    let (mut cluster, _, id) = with_instance();
    let node = cluster.node("n1");
    let report = |phase| {
        let progress = AttemptProgress { attempt: 1, phase };
        let observed = ObservedState { progress, ..instance(&cluster, id).observed };
        AgentInstanceReport { node, instance: id, news: ReportedStatus::Observed(observed) }
    };
    let reports =
        vec![report(InstancePhase::Pulling), report(InstancePhase::Running), report(InstancePhase::Ready)];
    let applied = cluster.accept(CommandKind::Observe { reports });
    let [StateChange::Instance { instance, deleted: false }] = &applied.changes[..] else {
        panic!("{:?}", applied.changes);
    };
    assert_eq!(instance.observed.progress.phase, InstancePhase::Ready);
    assert_eq!(instance.modified_revision, cluster.state.revision());
}

#[test]
fn instance_records_its_transition_history() {
    let (mut cluster, _, id) = with_instance();
    let mut told = |attempt, phase| {
        let instance = cluster.state.instance(id).unwrap();
        let observed =
            ObservedState { progress: AttemptProgress { attempt, phase }, ..instance.observed.clone() };
        let (node, news) = (instance.node.unwrap(), ReportedStatus::Observed(observed));
        cluster
            .apply(CommandKind::Observe { reports: vec![AgentInstanceReport { node, instance: id, news }] });
    };
    told(1, InstancePhase::Ready);
    told(2, InstancePhase::Assigned);
    told(2, InstancePhase::Ready);
    // A duplicate report is not a new step.
    told(2, InstancePhase::Ready);
    let instance = cluster.state.instance(id).unwrap();
    let steps: Vec<_> =
        instance.history.iter().map(|step| (step.progress.attempt, step.progress.phase)).collect();
    assert_eq!(
        steps,
        [
            (1, InstancePhase::Assigned),
            (1, InstancePhase::Ready),
            (2, InstancePhase::Assigned),
            (2, InstancePhase::Ready)
        ]
    );
    let revisions: Vec<_> = instance.history.iter().map(|step| step.revision).collect();
    assert!(revisions.is_sorted() && revisions[0] == instance.created_revision, "{revisions:?}");
    let whole = skein_msgpack::to_vec(&**instance).unwrap().len();
    let bare = Instance { history: Default::default(), ..Instance::clone(instance) };
    let more = whole - skein_msgpack::to_vec(&bare).unwrap().len();
    println!("history of {} steps: {more} bytes stored", steps.len());
    assert!(more < 600, "{more} bytes");
}
