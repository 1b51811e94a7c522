//! One agent's session: Hello, Welcome, the full set of assignments, and then changes, heartbeats and reports.
//!
//! Invariant: an agent receives nothing until its node is registered and its session is in the registry, so no change
//! is lost between the full set and the first incremental update. The agent's reports are forwarded in order. A
//! protocol violation closes only this session.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use skein_common::{
    ClusterId, InstanceId, NodeId, Revision, SessionId,
    cluster::NetworkMode,
    endpoint::EndpointsUpdate,
    exposure::Exposure,
    instance::{
        InstanceReport, ReportedStatus,
        assignment::{Assignment, AssignmentUpdate},
    },
    metric::{
        load::LoadReport,
        usage::{HostUsage, InstanceUsage},
    },
    monitoring::SamplingSettings,
    routed::NetworkStatus,
};
use skein_master_leader::{routing_log::RoutingPosition, session::SessionSync};
use skein_master_metrics::backfill;
use skein_master_state::command::AgentInstanceReport;
use skein_proto::{
    InvalidMessage, MAX_MESSAGE_BYTES, ProtocolRange,
    convert::{Hello, InParts, Joiner, PART_BYTES, cut, duration_to_wire},
    v1::{self, session_request, session_response::Message},
};
use tokio::{
    sync::watch,
    time::{sleep, sleep_until},
};

use super::{
    SessionCloseReason, SessionContext, SessionRequestStream, SessionResult, handshake, machine,
    network::SessionNetwork, redirect, registry::Mailbox, routing::SessionRouting,
    saved_revision::SavedRevision, succession,
};
use crate::{
    measurements::node_conditions::AgentProcess,
    outbox::{NotQueued, Outbox},
    security::pool_join_tokens::PoolJoinTokens,
    status::{SessionError, end_of_stream},
};

/// Number of missed heartbeats after which a session is closed.
const MISSED: u32 = 3;
/// Average interval between agent reconnections after the cluster key or the masters have changed.
const PER_AGENT: Duration = Duration::from_millis(10);
/// Maximum length of a string in a report, because reports are written to the Raft log.
const MAX_TEXT_BYTES: usize = 4096;
const MAX_VOLUMES: usize = 128;

/// The stream of an admitted agent.
struct Session<'a> {
    context: Arc<SessionContext>,
    outbox: &'a Outbox<v1::SessionResponse>,
    mailbox: Arc<Mailbox>,
    sync: SessionSync,
    network: SessionNetwork,
    routing: SessionRouting,
    saved_revision: SavedRevision,
    /// The sampling intervals.
    monitoring: watch::Receiver<Arc<SamplingSettings>>,
    interval: Duration,
    /// The masters' API addresses that the agent was told.
    masters: Vec<String>,
    last_heard: Instant,
    process: AgentProcess,
    /// The agent's last heartbeat reported an unresponsive container engine.
    engine_silent: bool,
    /// A recovery is open: the agent receives no assignments or endpoints, and keeps using the ones it has.
    recovers: bool,
    /// The other nodes that have containers or volumes on the agent's engine.
    neighbours: Vec<(ClusterId, NodeId)>,
    /// Reassembles the assignments that the agent sends in parts.
    assigned: Joiner<v1::AssignmentSet>,
}

/// Removes the registration however the session closes.
impl Drop for Session<'_> {
    fn drop(&mut self) {
        let SessionContext { dispatch, receivers, .. } = &*self.context;
        if dispatch.registry.leave(&self.mailbox) {
            dispatch.books.drains.lock().balancer_disconnected(self.mailbox.node);
            receivers.measurements.forget(self.mailbox.node);
            receivers.observer.forget(self.mailbox.node);
            receivers.heard.forget_engine(self.mailbox.node);
        }
    }
}

/// Serves one stream until it closes.
pub async fn serve(
    context: Arc<SessionContext>,
    outbox: &Outbox<v1::SessionResponse>,
    mut inbound: SessionRequestStream,
    node: Option<NodeId>,
    source: Option<IpAddr>,
) -> SessionResult {
    let (hello, position) = handshake::accept(&context, &mut inbound, node, source).await?;
    let process = AgentProcess { incarnation: hello.incarnation, source };
    let source = source.filter(|source| hello.description.address.parse() != Ok(*source));
    // Isolated networks do not use it, so it can wait for the next version. Each one costs a message to every node.
    if source.is_some_and(|source| context.dispatch.books.network.lock().record_source(hello.node_id, source))
        && context.store.snapshot().network_mode() != NetworkMode::Routed
    {
        context.dispatch.source_changed.notify_one();
    }
    let mut session = Session::enter(context, outbox, &hello, position, process)?;
    session.open(hello).await?;
    session.run_message_loop(&mut inbound).await
}

impl<'a> Session<'a> {
    fn enter(
        context: Arc<SessionContext>,
        outbox: &'a Outbox<v1::SessionResponse>,
        hello: &Hello,
        position: Option<RoutingPosition>,
        process: AgentProcess,
    ) -> Result<Self, SessionError> {
        let session = SessionId::from_random(rand::random());
        let mut mailbox = Mailbox::new(session, hello.node_id, hello.incarnation);
        mailbox.supports_rotated_backups = hello.supports_rotated_backups;
        let mailbox = Arc::new(mailbox);
        context.dispatch.registry.enter(mailbox.clone())?;
        let agents = context.store.snapshot().node_count().max(context.dispatch.registry.len());
        Ok(Self {
            interval: context.liveness.heartbeat(agents),
            masters: context.store.api_addresses(),
            sync: SessionSync::new(hello.node_id, context.epoch.term, position),
            network: SessionNetwork::new(hello.network.clone()),
            routing: SessionRouting::default(),
            saved_revision: SavedRevision::default(),
            monitoring: context.dispatch.monitoring.subscribe(),
            mailbox,
            last_heard: Instant::now(),
            process,
            engine_silent: false,
            recovers: context.store.snapshot().recovery().is_some(),
            neighbours: hello.neighbours.clone(),
            assigned: Joiner::default(),
            outbox,
            context,
        })
    }

    /// Sends the Welcome and all assignments, and handles the reports in the Hello.
    async fn open(&mut self, hello: Hello) -> SessionResult {
        self.context.receivers.heard.mark(hello.node_id);
        if self.recovers {
            self.context.dispatch.holdings.begin(hello.node_id, &hello.instances);
        }
        let monitoring = v1::Monitoring::from(&**self.monitoring.borrow_and_update());
        let history_moments = {
            let state = self.context.store.snapshot();
            backfill::moments_per_node(state.node_count(), state.instance_count())
        };
        self.send(Message::Welcome(v1::Welcome {
            cluster_id: self.context.cluster_id.to_string(),
            session_id: self.mailbox.session.to_string(),
            term: self.context.epoch.term,
            epoch: self.context.epoch.number,
            heartbeat_interval: Some(duration_to_wire(self.interval)),
            masters: self.masters.clone(),
            monitoring: Some(monitoring),
            removed_node_ids: self.removed_neighbours(&hello),
            join_token: self.join_token(&hello).await,
            wants_assignments: self.recovers,
            history_moments: Some(history_moments),
            protocol: ProtocolRange::OURS.common(hello.protocols).unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }))
        .await?;
        self.send_full_state().await?;
        self.report(self.sync.with_removals(&self.context.store.snapshot(), hello.instances));
        Ok(())
    }

    /// A join token for an agent without a key, while the cluster is migrating to TLS. The agent uses it to obtain a
    /// key automatically.
    async fn join_token(&self, hello: &Hello) -> String {
        let (store, security) = (&self.context.store, &self.context.security);
        if !(hello.takes_token && security.accepts_plain()) {
            return String::new();
        }
        let tokens = PoolJoinTokens::new(store.clone(), security.clone());
        let note = "a node of a cluster that is being secured";
        // Without a token the agent continues unchanged, and receives one in its next session.
        let token = tokens.for_node(&hello.description.name, note, true).await;
        token.map(|token| token.to_string()).unwrap_or_default()
    }

    /// Removed nodes whose containers are still on this agent's engine. Empty during a recovery, because a restored
    /// state may lack nodes that were never removed.
    fn removed_neighbours(&self, hello: &Hello) -> Vec<String> {
        if self.recovers {
            return Vec::new();
        }
        let removed =
            succession::removed(&self.context.store.snapshot(), self.context.cluster_id, &hello.neighbours);
        for removed in &removed {
            let node = &hello.description.name;
            tracing::warn!(%removed, node, "found containers from a removed node; the agent will remove them");
        }
        removed.iter().map(ToString::to_string).collect()
    }

    async fn run_message_loop(&mut self, inbound: &mut SessionRequestStream) -> SessionResult {
        let max_wait = self.interval * MISSED;
        let silence = sleep_until((self.last_heard + max_wait).into());
        let key_replaced = self.key_replaced();
        let reconnect = sleep(Duration::ZERO);
        let mut has_old_masters = false;
        tokio::pin!(silence, key_replaced, reconnect);
        loop {
            tokio::select! {
                message = inbound.message() => match message {
                    Ok(Some(message)) => self.receive(message).await?,
                    Ok(None) => return Err(SessionCloseReason::Gone),
                    Err(status) => return Err(end_of_stream(status).map_or(SessionCloseReason::Gone, SessionCloseReason::Failed)),
                },
                () = self.mailbox.woken() => self.empty_inbox().await?,
                () = self.routing.ready(&self.context.dispatch.turns, self.outbox) => self.send_updates(None).await?,
                Ok(()) = self.monitoring.changed() => {
                    let monitoring = v1::Monitoring::from(&**self.monitoring.borrow_and_update());
                    self.send_bounded(Message::Monitoring(monitoring)).await?;
                }
                () = &mut key_replaced => {
                    return self.send(Message::Redirect(redirect(&self.context.store))).await;
                }
                () = &mut reconnect, if has_old_masters => {
                    return self.send(Message::Redirect(redirect(&self.context.store))).await;
                }
                // Fires once per `max_wait`, and is not reset by every message, because there are thousands of
                // sessions.
                () = &mut silence => {
                    if self.last_heard.elapsed() >= max_wait {
                        return Err(SessionError::Silent { silence: max_wait }.into());
                    }
                    // Only a new session updates the masters that the agent fails over to, and its node's role.
                    if !has_old_masters && self.context.store.api_addresses() != self.masters {
                        has_old_masters = true;
                        reconnect.as_mut().reset((Instant::now() + self.reconnect_jitter()).into());
                    }
                    silence.as_mut().reset((self.last_heard + max_wait).into());
                }
            }
        }
    }

    /// Resolves when the agent should reconnect, because it learns of the new cluster key only from a new connection.
    fn key_replaced(&self) -> impl Future<Output = ()> + use<> {
        let replaced = self.context.security.key_replaced();
        let wait = self.reconnect_jitter();
        async move {
            replaced.cancelled().await;
            sleep(wait).await;
        }
    }

    /// Keeps the agents from reconnecting all at the same time. Unlike after an election, they get no grace period.
    fn reconnect_jitter(&self) -> Duration {
        let agents = u32::try_from(self.context.dispatch.registry.len()).unwrap_or(u32::MAX);
        PER_AGENT.saturating_mul(agents).mul_f64(rand::random())
    }

    async fn receive(&mut self, wire: v1::SessionRequest) -> SessionResult {
        self.last_heard = Instant::now();
        let message = wire.message.ok_or(SessionError::Empty)?;
        if let session_request::Message::Heartbeat(heartbeat) = &message {
            self.engine_silent = heartbeat.engine_silent;
        }
        if self.engine_silent {
            self.context.receivers.heard.mark_engine_silent(self.mailbox.node);
        } else {
            self.context.receivers.heard.mark(self.mailbox.node);
            // Agents report changes immediately, so earlier ones precede this message.
            if !matches!(message, session_request::Message::Report(_)) {
                self.context.receivers.observer.mark_current(self.mailbox.node);
            }
        }
        match message {
            session_request::Message::Hello(_) => Err(SessionError::SecondHello.into()),
            session_request::Message::Heartbeat(heartbeat) => self.handle_heartbeat(heartbeat).await,
            session_request::Message::Report(report) => {
                let reports = report.instances.into_iter().map(InstanceReport::try_from);
                let reports = reports.collect::<Result<Vec<_>, InvalidMessage>>()?;
                if self.recovers {
                    self.context.dispatch.holdings.report(self.mailbox.node, &reports);
                }
                self.report(reports);
                Ok(())
            }
            session_request::Message::History(history) => self.store_usage_history(history),
            session_request::Message::Assigned(part) => {
                let Some(whole) = self.assigned.take(part) else { return Ok(()) };
                let assignments = whole.assignments.into_iter().map(Assignment::try_from);
                let assignments = assignments.collect::<Result<Vec<_>, InvalidMessage>>()?;
                if let Some(served) = whole.served.map(EndpointsUpdate::from) {
                    let served = Exposure::of_endpoints(&served.services);
                    self.context.dispatch.holdings.serves(self.mailbox.node, served);
                }
                self.context.dispatch.holdings.assigned(self.mailbox.node, assignments);
                Ok(())
            }
            session_request::Message::EndpointsApplied(applied) => {
                let busy = applied.busy_instance_ids.iter().map(|id| instance_id(id));
                let busy = busy.collect::<Result<BTreeSet<_>, InvalidMessage>>()?;
                if self.sync.confirm(&self.context.dispatch.books, applied.generation, busy) {
                    self.context.dispatch.balancer_reported.notify_one();
                }
                Ok(())
            }
            session_request::Message::Resync(resync) => {
                let node = self.mailbox.node;
                tracing::info!(%node, reason = resync.reason, "the agent missed a message; resyncing");
                self.sync.restart_routing();
                self.send_full_state().await
            }
        }
    }

    async fn handle_heartbeat(&mut self, wire: v1::Heartbeat) -> SessionResult {
        let status = wire.network.map(NetworkStatus::try_from).transpose()?;
        self.network.record(&self.context, &self.mailbox, status).await?;
        self.saved_revision.record(&self.context, self.mailbox.node, Revision(wire.saved_revision));
        let host = wire.host.map(HostUsage::try_from).transpose()?;
        let instances = wire.instances.into_iter().map(InstanceUsage::try_from);
        let instances = instances.collect::<Result<Vec<_>, InvalidMessage>>()?;
        self.context.receivers.measurements.usage.record(self.mailbox.node, host, instances);
        if let Some(load) = wire.load.map(LoadReport::try_from).transpose()? {
            let services = load.ports.iter().map(|port| port.service);
            if self.sync.record_traffic(&self.context.dispatch.books, services) && !self.recovers {
                self.send_updates(None).await?;
            }
            let node = self.mailbox.node;
            let report = self.context.receivers.measurements.load.record(node, load);
            let state = self.context.store.snapshot();
            self.context.receivers.autoscaler.record_load_report(node, &report, &state);
        }
        if wire.demand_jumped {
            self.context.receivers.autoscaler.poked.notify_one();
        }
        let (store, agent) = (&self.context.store, (self.mailbox.node, self.process));
        let measurements = &self.context.receivers.measurements;
        let record = |checks| {
            measurements.conditions.record(agent, checks, &store.snapshot(), store.now(), store.wall_time())
        };
        if let Some(served) = wire.checks.as_ref().and_then(|checks| checks.certificates.as_ref()) {
            measurements.certificates.record(agent.0, served);
        }
        let probes = wire.checks.as_ref().map(record).unwrap_or_default();
        let watch = match &wire.checks {
            Some(checks) if checks.probe_port != 0 && self.context.liveness.uses_witnesses => {
                self.context.receivers.heard.record_witness(agent.0, checks, &store.snapshot())
            }
            _ => Vec::new(),
        };
        let status = wire.machine.unwrap_or_default().try_into()?;
        let orders = machine::exchange(&self.context, &self.mailbox, status).await?;
        self.send(Message::Heartbeat(v1::HeartbeatAnswer {
            term: self.context.epoch.term,
            revision: store.snapshot().revision().0,
            probes,
            watch,
            ..orders
        }))
        .await
    }

    /// Stores what the agent measured before this master became the leader.
    fn store_usage_history(&self, wire: v1::UsageHistory) -> SessionResult {
        let history = &self.context.receivers.measurements.history;
        for moment in wire.moments {
            let host = moment.host.ok_or(InvalidMessage::Missing { field: "moments.host" })?;
            let instances = moment.instances.into_iter().map(InstanceUsage::try_from);
            let instances = instances.collect::<Result<Vec<_>, InvalidMessage>>()?;
            history.add_backfill(self.mailbox.node, host.try_into()?, instances);
        }
        Ok(())
    }

    fn report(&self, reports: Vec<InstanceReport>) {
        let node = self.mailbox.node;
        self.context.receivers.observer.record(reports.into_iter().map(|report| AgentInstanceReport {
            node,
            instance: report.instance,
            news: shortened(report.news),
        }));
    }

    async fn empty_inbox(&mut self) -> SessionResult {
        let inbox = self.mailbox.take();
        if inbox.replaced {
            return Err(SessionError::Replaced.into());
        }
        self.sync.wants_response |= inbox.wants_response;
        for start in inbox.logs {
            self.send(Message::StartLogs(start)).await?;
        }
        for start in inbox.execs {
            self.send(Message::StartExec(start)).await?;
        }
        for start in inbox.image_tasks {
            self.send(Message::StartImageTasks(start)).await?;
        }
        for start in inbox.volume_tasks {
            self.send(Message::StartVolumeTask(start)).await?;
        }
        let state = self.context.store.snapshot();
        if state.node(self.mailbox.node).is_none() {
            return Err(SessionError::NodeRemoved.into());
        }
        if self.recovers {
            return self.follow_recovery().await;
        }
        let assignments = self.sync.difference(&state, &self.context.dispatch.books, inbox.news);
        self.send_updates(assignments).await
    }

    /// Sends the routing data that is due, and then these assignments.
    async fn send_updates(&mut self, assignments: Option<AssignmentUpdate>) -> SessionResult {
        if self.sync.reads_routing_log() {
            self.routing.advance(&self.context, self.outbox, &mut self.sync).await?;
        } else if let Some(update) = self.network.next_update(&self.context) {
            self.send_in_parts(update, Message::Network).await?;
        }
        match assignments {
            Some(update) => self.send_assignments(update).await,
            None => Ok(()),
        }
    }

    /// Sends the agent all assignments once the recovery is finished.
    async fn follow_recovery(&mut self) -> SessionResult {
        if self.context.store.snapshot().recovery().is_some() {
            return Ok(());
        }
        // Only a Welcome makes the agent stop a removed node's containers, which may use the same volumes as its own.
        if !succession::removed(&self.context.store.snapshot(), self.context.cluster_id, &self.neighbours)
            .is_empty()
        {
            self.context.dispatch.holdings.end(self.mailbox.node);
            return Err(SessionCloseReason::Gone);
        }
        self.recovers = false;
        self.send_full_state().await?;
        // The adopted instances were not in the state when the agent reported them, so report them again.
        let reports = self.context.dispatch.holdings.end(self.mailbox.node);
        self.report(reports);
        Ok(())
    }

    async fn send_full_state(&mut self) -> SessionResult {
        if self.recovers {
            return Ok(());
        }
        self.network.record(&self.context, &self.mailbox, None).await?;
        let state = self.context.store.snapshot();
        // The node was removed before this session was in the registry, so the session was not notified.
        if state.node(self.mailbox.node).is_none() {
            return Err(SessionError::NodeRemoved.into());
        }
        let assignments = self.sync.full_update(&state, &self.context.dispatch.books);
        self.send_updates(Some(assignments)).await
    }

    /// Sends a large full set in parts that the agent reassembles, and a large diff as several diffs.
    async fn send_assignments(&mut self, update: AssignmentUpdate) -> SessionResult {
        match Message::from(&update) {
            Message::Set(set) => self.send_in_parts(set, Message::Set).await,
            message if message.encoded_len() <= PART_BYTES => self.send(message).await,
            _ => {
                let size = |one: &Assignment| prost::Message::encoded_len(&v1::Assignment::from(one));
                for part in self.sync.assignments.in_parts(update, PART_BYTES, size) {
                    self.send_bounded(Message::from(&part)).await?;
                }
                Ok(())
            }
        }
    }

    async fn send_in_parts<M: InParts>(&self, whole: M, message: fn(M) -> Message) -> SessionResult {
        for part in cut(whole) {
            self.send_bounded(message(part)).await?;
        }
        Ok(())
    }

    async fn send_bounded(&self, message: Message) -> SessionResult {
        let bytes = message.encoded_len();
        if bytes >= MAX_MESSAGE_BYTES {
            return Err(SessionError::Oversized { bytes, limit: MAX_MESSAGE_BYTES }.into());
        }
        self.send(message).await
    }

    async fn send(&self, message: Message) -> SessionResult {
        let message = v1::SessionResponse { message: Some(message) };
        self.outbox.send(message, self.interval * MISSED).await.map_err(|why| match why {
            NotQueued::Gone => SessionCloseReason::Gone,
            NotQueued::Slow => SessionError::NotReading.into(),
        })
    }
}

fn instance_id(text: &str) -> Result<InstanceId, InvalidMessage> {
    let field = "busy_instance_ids";
    text.parse().map_err(|error: skein_common::id::ParseIdError| InvalidMessage::Invalid {
        field,
        reason: error.to_string(),
    })
}

/// Truncates long strings, because the reports of many agents share one command.
fn shortened(mut news: ReportedStatus) -> ReportedStatus {
    if let ReportedStatus::Observed(observed) = &mut news {
        observed.volumes.truncate(MAX_VOLUMES);
        let volumes =
            observed.volumes.iter_mut().flat_map(|one| [&mut one.name, &mut one.target, &mut one.origin]);
        for text in volumes.chain([&mut observed.message, &mut observed.container_id]) {
            text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        }
    }
    news
}
