//! Clients that write, read and watch, and the history that they observe.
//!
//! Each writer owns one service and writes increasing numbers into a label, each conditional on no write since its last
//! read. In a linearizable system, every read therefore returns a number between the last one acknowledged before the
//! read started and the last one attempted before it finished.
//!
//! Invariant: a write counts as acknowledged only after its response, and as attempted before it is sent.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use skein_proto::v1::{
    GetServiceRequest, Service, UpdateServiceRequest, WatchServicesRequest,
    service_service_client::ServiceServiceClient, watch_services_response::Message,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::fault::MASTERS;
use crate::{
    client::{RetryingClient, spec},
    wait,
};

const WRITERS: usize = 8;
const VALUE: &str = "value";
const PROGRESS_LIMIT: Duration = Duration::from_secs(60);
/// Delay before a client retries after an error.
const PAUSE: Duration = Duration::from_millis(20);

/// The service of one writer.
#[derive(Debug)]
struct Register {
    name: String,
    tried: AtomicU64,
    acknowledged: AtomicU64,
}

/// The history that all clients record.
#[derive(Debug)]
struct OperationLog {
    registers: Vec<Register>,
    acknowledged: AtomicU64,
    reads: AtomicU64,
    last: Mutex<(Instant, Duration)>,
    violations: Mutex<Vec<String>>,
}

/// The running clients.
#[derive(Debug)]
pub struct HistoryRecorder {
    log: Arc<OperationLog>,
    stop: CancellationToken,
    clients: JoinSet<()>,
}

/// A summary of what the clients observed.
#[derive(Debug)]
pub struct HistorySummary {
    pub acknowledged: u64,
    pub reads: u64,
    pub longest_gap: Duration,
    pub violations: Vec<String>,
}

impl HistoryRecorder {
    /// Creates the services, and starts the clients.
    pub async fn begin(client: Arc<RetryingClient>) -> Result<Self> {
        let mut registers = Vec::new();
        for number in 0..WRITERS {
            let name = format!("register-{number}");
            client.apply(written(&name, 0)).await?;
            registers.push(Register { name, tried: AtomicU64::new(0), acknowledged: AtomicU64::new(0) });
        }
        let log = Arc::new(OperationLog {
            registers,
            acknowledged: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            last: Mutex::new((Instant::now(), Duration::ZERO)),
            violations: Mutex::default(),
        });
        let (stop, mut clients) = (CancellationToken::new(), JoinSet::new());
        for number in 0..WRITERS {
            let (log, client, stop) = (log.clone(), client.clone(), stop.clone());
            clients.spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = write(&log, number, &client) => {}
                }
            });
        }
        for master in 0..MASTERS {
            let (log, client, stop) = (log.clone(), client.clone(), stop.clone());
            clients.spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = read(&log, master, &client) => {}
                    () = watch(&log, master, &client) => {}
                    () = follow_terms(&log, &client) => {}
                }
            });
        }
        Ok(Self { log, stop, clients })
    }

    /// Waits until every writer has written once more.
    pub async fn progress(&self) -> Result<()> {
        let before: Vec<u64> = self.log.registers.iter().map(|one| one.acknowledged.load(SeqCst)).collect();
        wait::until("all clients can write", PROGRESS_LIMIT, async || {
            let waits = self.log.registers.iter().zip(&before);
            let waits = waits.filter(|(one, before)| one.acknowledged.load(SeqCst) <= **before).count();
            wait::expect(waits == 0, || format!("{waits} clients wait"))
        })
        .await
    }

    /// Stops the clients.
    pub async fn end(mut self) -> RecordedHistory {
        self.stop.cancel();
        while self.clients.join_next().await.is_some() {}
        let (last, gap) = *self.log.last.lock();
        RecordedHistory { longest_gap: gap.max(last.elapsed()), log: self.log }
    }
}

/// The complete history, after the clients have stopped.
#[derive(Debug)]
pub struct RecordedHistory {
    log: Arc<OperationLog>,
    longest_gap: Duration,
}

impl RecordedHistory {
    /// Compares the history with the values that the masters store.
    pub fn compare(self, stored: &BTreeMap<String, u64>) -> HistorySummary {
        let log = self.log;
        for register in &log.registers {
            let (found, name) = (stored.get(&register.name).copied(), &register.name);
            let (acknowledged, tried) = (register.acknowledged.load(SeqCst), register.tried.load(SeqCst));
            if !found.is_some_and(|found| (acknowledged..=tried).contains(&found)) {
                log.violation(format!("{name} holds {found:?}, but {acknowledged} was acknowledged"));
            }
        }
        HistorySummary {
            acknowledged: log.acknowledged.load(SeqCst),
            reads: log.reads.load(SeqCst),
            longest_gap: self.longest_gap,
            violations: log.violations.lock().clone(),
        }
    }
}

impl OperationLog {
    fn violation(&self, text: String) {
        self.violations.lock().push(text);
    }

    fn acknowledge(&self, register: &Register, value: u64) {
        register.acknowledged.fetch_max(value, SeqCst);
        self.acknowledged.fetch_add(1, SeqCst);
        let (last, gap) = &mut *self.last.lock();
        *gap = (*gap).max(last.elapsed());
        *last = Instant::now();
    }
}

fn written(name: &str, value: u64) -> skein_proto::v1::ServiceSpec {
    let mut spec = spec::service(name).replicas(0).build();
    spec.labels.insert(VALUE.to_owned(), value.to_string());
    spec
}

/// Returns the number that a writer has written into its service.
pub fn value_of(service: &Service) -> Result<u64> {
    let spec = service.spec.as_ref().context("a service without a spec")?;
    spec.labels.get(VALUE).context("a service without a value")?.parse().context("the value")
}

async fn write(log: &OperationLog, number: usize, client: &RetryingClient) {
    let register = &log.registers[number];
    let mut etag = String::new();
    loop {
        if etag.is_empty() {
            // Reads even after an error, because the failed write may have been applied.
            let Ok(found) = client.service(&register.name).await else { continue };
            etag = found.etag;
        }
        let value = register.tried.fetch_add(1, SeqCst) + 1;
        let request = UpdateServiceRequest {
            service: register.name.clone(),
            spec: Some(written(&register.name, value)),
            etag: etag.clone(),
            request_id: client.request_id(),
            ..UpdateServiceRequest::default()
        };
        let answer = client.call(|channel| {
            let request = request.clone();
            async move { ServiceServiceClient::new(channel).update_service(request).await }
        });
        etag.clear();
        match answer.await.map(|answer| answer.service) {
            Ok(Some(service)) => {
                match value_of(&service) {
                    Ok(found) if found == value => log.acknowledge(register, value),
                    found => log.violation(format!("{}: {value} was answered with {found:?}", register.name)),
                }
                etag = service.etag;
            }
            Ok(None) => log.violation(format!("{}: an answer without a service", register.name)),
            // An earlier write whose outcome was unknown was applied first.
            Err(status) if status.code() == Code::Aborted => {}
            Err(_) => wait::let_pass(PAUSE).await,
        }
    }
}

/// Reads through one master, which queries the leader.
async fn read(log: &OperationLog, master: usize, client: &RetryingClient) {
    loop {
        for register in &log.registers {
            let acknowledged = register.acknowledged.load(SeqCst);
            let request =
                GetServiceRequest { service: register.name.clone(), ..GetServiceRequest::default() };
            let answer = client.services(master).get_service(request).await;
            let Some(service) = answer.ok().and_then(|answer| answer.into_inner().service) else {
                wait::let_pass(PAUSE).await;
                continue;
            };
            let tried = register.tried.load(SeqCst);
            log.reads.fetch_add(1, SeqCst);
            if !value_of(&service).is_ok_and(|value| (acknowledged..=tried).contains(&value)) {
                let value = value_of(&service);
                log.violation(format!(
                    "m{}: read {value:?} of {}, but {acknowledged} was acknowledged and {tried} tried",
                    master + 1,
                    register.name
                ));
            }
        }
    }
}

/// Watches all services on one master. Revisions and values must increase, even across interruptions.
async fn watch(log: &OperationLog, master: usize, client: &RetryingClient) {
    let (mut after, mut values) = (0, BTreeMap::new());
    loop {
        if let Err(status) = follow(log, master, client, &mut after, &mut values).await {
            if status.code() == Code::OutOfRange {
                after = 0;
            }
            wait::let_pass(PAUSE).await;
        }
    }
}

async fn follow(
    log: &OperationLog,
    master: usize,
    client: &RetryingClient,
    after: &mut u64,
    values: &mut BTreeMap<String, u64>,
) -> Result<(), Status> {
    let request = WatchServicesRequest { after_revision: *after, ..WatchServicesRequest::default() };
    let mut changes = client.services(master).watch_services(request).await?.into_inner();
    while let Some(answer) = changes.message().await? {
        match answer.message {
            Some(Message::Changes(changes)) => {
                if changes.revision <= *after {
                    log.violation(format!(
                        "m{}: a watch sent {} after {after}",
                        master + 1,
                        changes.revision
                    ));
                }
                *after = changes.revision;
                for service in changes.changes.iter().filter_map(|change| change.service.as_ref()) {
                    let name = service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
                    let value = value_of(service).unwrap_or_default();
                    let before = values.insert(name.clone(), value);
                    if before.is_some_and(|before| before > value) {
                        log.violation(format!(
                            "m{}: a watch sent {value} of {name} after {before:?}",
                            master + 1
                        ));
                    }
                }
            }
            Some(Message::Synced(synced)) => *after = synced.revision,
            Some(Message::Bookmark(bookmark)) => *after = bookmark.revision,
            Some(Message::Snapshot(_)) | None => {}
        }
    }
    Ok(())
}

/// Checks that there is at most one leader per term.
async fn follow_terms(log: &OperationLog, client: &RetryingClient) {
    let mut leaders = BTreeMap::<u64, String>::new();
    loop {
        for master in 0..MASTERS {
            let Ok(status) = client.status(master).await else { continue };
            if status.leader.is_empty() {
                continue;
            }
            let known = leaders.entry(status.term).or_insert_with(|| status.leader.clone());
            if *known != status.leader {
                log.violation(format!("{} and {known} lead in term {}", status.leader, status.term));
            }
        }
        wait::let_pass(PAUSE * 10).await;
    }
}
