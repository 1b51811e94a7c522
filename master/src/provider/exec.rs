//! A provider that runs an executable to create and delete nodes. The executable reads one JSON document and writes one
//! (docs/operate/pool-providers.md).
//!
//! Invariant: only executables in the operator-configured directory are run, and without a shell. Their output size is
//! limited. A process that exceeds its timeout is killed along with its process group. A process is supervised until it
//! exits, even if the call is canceled. Processes that it leaves running after it exits are not supervised.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::{fs::OpenOptionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use skein_common::{
    Resources,
    node::Platform,
    pool::{ExecProvider, NodeTemplate, PoolNode, PoolSpec},
};
use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{Machine, MachineState, NodeFailures, ProviderCall, ProviderListing},
};
use tokio::time::{Instant, sleep};

use super::{
    MAX_MACHINES, Provider, ProviderContext, ProviderError, boot_script::BootScript, check_word, cut,
    for_each_node,
};
use crate::security::{credentials::SecretValues, pool_join_tokens::PoolJoinTokens};

/// Maximum size of an executable's output.
const MAX_OUTPUT: u64 = 1 << 20;
/// Interval for polling whether the process has exited.
const LOOK_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct ExecutableProvider {
    spec: Arc<PoolSpec>,
    commands: ExecProvider,
    context: ProviderContext,
}

/// The JSON input of a provider executable.
#[derive(Default, Serialize)]
struct ProviderInput<'a> {
    action: &'static str,
    pool: &'a str,
    /// The cluster's ID, with which the provider labels its machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    /// For create in a secured cluster.
    #[serde(flatten)]
    boot: Option<BootScript>,
    /// For create and delete: the name that the node's agent must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    /// For delete: the ID that the executable assigned to the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    /// For create.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<RequestedNode<'a>>,
}

#[derive(Debug, Serialize)]
struct RequestedNode<'a> {
    cpu_millis: u64,
    memory_bytes: u64,
    labels: &'a std::collections::BTreeMap<String, String>,
    resources: Vec<String>,
    masters: &'a [String],
}

/// The output of `list`.
#[derive(Debug, Deserialize)]
struct Listed {
    nodes: Vec<ListedNode>,
    template: Option<ListedTemplate>,
    cost: Option<f64>,
}

#[derive(Debug, Deserialize)]
struct ListedTemplate {
    cpu_millis: u64,
    memory_bytes: u64,
    #[serde(default)]
    arch: String,
}

#[derive(Debug, Deserialize)]
struct ListedNode {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    state: State,
    #[serde(default)]
    message: String,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Creating,
    #[default]
    Running,
    Interrupted,
    Deleting,
    Failed,
}

impl ExecutableProvider {
    #[must_use]
    pub fn new(spec: &PoolSpec, commands: &ExecProvider, context: &ProviderContext) -> Self {
        let (commands, context) = (commands.clone(), context.clone());
        Self { spec: Arc::new(spec.clone()), commands, context }
    }

    fn input(&self, action: &'static str) -> ProviderInput<'_> {
        let cluster = self.context.cluster.map(|id| id.to_string());
        ProviderInput { action, pool: &self.spec.name, cluster, ..ProviderInput::default() }
    }

    /// Runs an executable to completion, and returns its output.
    async fn run(
        &self,
        select: fn(&ExecProvider) -> &[String],
        request: &ProviderInput<'_>,
    ) -> Result<String, ProviderError> {
        let folder = self.context.folder.as_ref().ok_or(ProviderError::NoFolder)?;
        let (resolved, mut secrets) = self.context.credentials.resolve(&self.commands)?;
        secrets.add_inline(&self.commands);
        let command = select(&resolved);
        let program = command.first().map(String::as_str).unwrap_or_default();
        let input = serde_json::to_vec(request).unwrap_or_default();
        let mut started = Command::new(folder.join(program));
        started
            .args(command.iter().skip(1))
            .current_dir(folder)
            .envs(&resolved.environment)
            .env("SKEIN_POOL", &self.spec.name)
            .env("SKEIN_ACTION", request.action)
            .env("SKEIN_MASTERS", self.context.masters.join(","));
        if let Some(cluster) = &request.cluster {
            started.env("SKEIN_CLUSTER", cluster);
        }
        if let Some(boot) = &request.boot {
            started.env("SKEIN_JOIN", &boot.join).env("SKEIN_USER_DATA", &boot.user_data);
            boot.conceal(&mut secrets);
        }
        for (name, value) in [("SKEIN_NODE", request.name), ("SKEIN_NODE_ID", request.id)] {
            started.env(name, value.unwrap_or_default());
        }
        run_program(started, &input, self.spec.pace.call_timeout(), secrets).await
    }

    async fn create_one(&self, node: &PoolNode) -> Result<(), ProviderError> {
        let template = &self.spec.template;
        let wanted = RequestedNode {
            cpu_millis: template.capacity.cpu_millis,
            memory_bytes: template.capacity.memory_bytes,
            labels: &template.labels,
            resources: template.generic.iter().map(ToString::to_string).collect(),
            masters: &self.context.masters,
        };
        let name = Some(node.name.as_str());
        let boot = BootScript::for_node(&self.spec, &node.name, &self.context).await;
        if boot.is_none() && self.context.tokens.as_ref().is_some_and(PoolJoinTokens::are_supported) {
            return Err(ProviderError::Refused("cannot issue a join token".to_owned()));
        }
        let request = ProviderInput { name, boot, node: Some(wanted), ..self.input("create") };
        self.run(|commands| &commands.create, &request).await.map(drop)
    }

    async fn delete_one(&self, node: &PoolNode) -> Result<(), ProviderError> {
        let (name, id) = (Some(node.name.as_str()), node.provider_id.as_deref());
        let request = ProviderInput { name, id, ..self.input("delete") };
        self.run(|commands| &commands.delete, &request).await.map(drop)
    }
}

#[tonic::async_trait]
impl Provider for ExecutableProvider {
    async fn list(&self) -> Result<ProviderListing, ProviderError> {
        let request = self.input("list");
        let text = self.run(|commands| &commands.list, &request).await?;
        read(&text).map_err(|reason| {
            let who = self.commands.list.first().cloned().unwrap_or_default();
            ProviderError::Garbage { who, reason }
        })
    }

    async fn create(&self, call: &ProviderCall) -> NodeFailures {
        for_each_node(call, |node| self.create_one(node).boxed()).await
    }

    async fn delete(&self, permit: DeletionPermit) -> NodeFailures {
        let call = &ProviderCall::from(permit);
        for_each_node(call, |node| self.delete_one(node).boxed()).await
    }
}

/// Runs an executable to completion, and returns its output. `secrets` are removed from error messages.
pub(super) async fn run_program(
    command: Command,
    input: &[u8],
    within: Duration,
    secrets: SecretValues,
) -> Result<String, ProviderError> {
    let program = PathBuf::from(command.get_program());
    let running = ProviderProcess::start(&program, command, input)
        .map_err(|source| ProviderError::Start { program, source })?;
    // Spawn a separate task, so that the process is reaped even if the caller is canceled first.
    let ended = tokio::spawn(running.end(within, secrets)).await;
    ended.map_err(|error| ProviderError::Refused(error.to_string()))?
}

/// Parses and validates the output of `list`.
fn read(text: &str) -> Result<ProviderListing, String> {
    let listed: Listed = serde_json::from_str(text).map_err(|error| format!("{error} in {:?}", cut(text)))?;
    if listed.nodes.len() > MAX_MACHINES {
        return Err(format!("{} nodes exceed the limit of {MAX_MACHINES}", listed.nodes.len()));
    }
    let mut machines: Vec<Machine> = Vec::with_capacity(listed.nodes.len());
    for node in listed.nodes {
        check_word("the id", &node.id)?;
        if !node.name.is_empty() {
            check_word("the name", &node.name)?;
        }
        if machines.iter().any(|known| known.provider_id == node.id) {
            return Err(format!("the id {:?} is listed twice", cut(&node.id)));
        }
        let state = match node.state {
            State::Creating => MachineState::Creating,
            State::Running => MachineState::Running,
            State::Interrupted => MachineState::Interrupted,
            State::Deleting => MachineState::Deleting,
            State::Failed => MachineState::Failed(cut(&node.message)),
        };
        machines.push(Machine { provider_id: node.id, name: node.name, state });
    }
    let template = listed.template.map(|ListedTemplate { cpu_millis, memory_bytes, arch }| NodeTemplate {
        capacity: Resources { cpu_millis, memory_bytes },
        platform: Platform { arch, ..Platform::default() },
        ..NodeTemplate::default()
    });
    let cost = listed.cost.map(|cost| cost.to_string().parse()).transpose()?;
    Ok(ProviderListing { machines, template, cost, ..ProviderListing::default() })
}

/// A running process and its output files. Files are used instead of pipes, because a background process that it leaves
/// behind would keep a pipe open.
#[derive(Debug)]
struct ProviderProcess {
    program: String,
    child: Child,
    out: File,
    err: File,
}

impl ProviderProcess {
    fn start(program: &Path, mut command: Command, input: &[u8]) -> io::Result<Self> {
        let (mut given, out, err) = (unnamed_file()?, unnamed_file()?, unnamed_file()?);
        given.write_all(input)?;
        given.rewind()?;
        command.stdin(Stdio::from(given)).stdout(out.try_clone()?).stderr(err.try_clone()?).process_group(0);
        let child = command.spawn()?;
        let name = program.file_name().map(|name| name.to_string_lossy().into_owned());
        Ok(Self { program: name.unwrap_or_default(), child, out, err })
    }

    async fn end(mut self, within: Duration, secrets: SecretValues) -> Result<String, ProviderError> {
        let deadline = Instant::now() + within;
        let program = self.program.clone();
        loop {
            let wrote = self.out.metadata().map_or(0, |file| file.len());
            if wrote > MAX_OUTPUT {
                self.kill();
                return Err(ProviderError::TooMuch { program, limit: MAX_OUTPUT });
            }
            match self.child.try_wait() {
                Ok(Some(status)) => return self.result(status, &secrets),
                Ok(None) if Instant::now() >= deadline => {
                    self.kill();
                    return Err(ProviderError::Hangs { program, within });
                }
                Ok(None) => sleep(LOOK_EVERY).await,
                Err(source) => return Err(ProviderError::Start { program: program.into(), source }),
            }
        }
    }

    /// Kills the whole process group. The child has not been reaped, so its PID cannot have been reused.
    fn kill(&mut self) {
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn result(mut self, status: ExitStatus, secrets: &SecretValues) -> Result<String, ProviderError> {
        let output = read_back(&mut self.out);
        if status.success() {
            // Invalid output is quoted in an error. Valid output stays intact, because an ID may contain any string.
            let is_json = serde_json::from_str::<Listed>(&output).is_ok();
            return Ok(if is_json { output } else { secrets.scrub(&output) });
        }
        let said = secrets.scrub(&read_back(&mut self.err));
        let last = said.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
        let said = if last.is_empty() { String::new() } else { format!(": {}", cut(last)) };
        Err(ProviderError::Exit { program: self.program, status: status.to_string(), said })
    }
}

/// Reads the output up to the size limit. Invalid UTF-8 is replaced.
fn read_back(file: &mut File) -> String {
    let mut bytes = Vec::new();
    let read = file.rewind().and_then(|()| file.take(MAX_OUTPUT).read_to_end(&mut bytes));
    if read.is_err() { String::new() } else { String::from_utf8_lossy(&bytes).into_owned() }
}

/// Creates a temporary file that is deleted as soon as it is closed.
fn unnamed_file() -> io::Result<File> {
    let path: PathBuf = std::env::temp_dir().join(format!("skein-provider-{:016x}", rand::random::<u64>()));
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests;
