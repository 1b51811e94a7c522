//! Loads the configuration, starts the agent, and stops it on a signal. Containers keep running, unless the machine is
//! shutting down.
//!
//! Invariant: the exit code is 0 after a normal stop, 64 for a usage error or a rejected join token, 70 if a task died,
//! 74 if the agent's data is unusable, and 1 otherwise.

use std::{error::Error, path::Path, process::ExitCode};

use skein_agent::{
    agent::Agent,
    config::{AgentCommand, AgentRunConfig},
    configs_and_secrets::secrets_directory::SecretsDirectory,
    host::system,
    identity::PersistentIdentity,
    network::names,
    runtime::docker::DockerRuntime,
    worker::checkpoint,
};
use skein_agent_balancer::SocketStore;
use skein_os::{
    logs, open_files,
    settings::{EXIT_USAGE, with_causes},
    systemd,
};
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    let done = match AgentCommand::parse(std::env::args_os()) {
        Ok(AgentCommand::Run(config)) => {
            // At a more verbose level, bollard would log entire requests, including the environment variables of
            // containers.
            logs::init(config.log_format, "info", "bollard=info".parse().ok());
            open_files::raise_limit();
            // This must happen before anything else opens a file or starts a thread.
            let sockets = SocketStore::of_process();
            run(*config, sockets)
        }
        Ok(AgentCommand::NetworkDriver) => {
            skein_agent_network::driver::serve().map_err(|error| (1, error.into()))
        }
        Ok(AgentCommand::Uninstall { data_dir, secrets_dir, docker_host }) => {
            uninstall(&data_dir, &secrets_dir, &docker_host)
        }
        Ok(AgentCommand::Thaw { data_dir }) => {
            skein_agent::thaw_abandoned(&data_dir).map_err(|error| (1, error))
        }
        Ok(AgentCommand::ProbeNamespace) => {
            skein_agent_network::probe::hand_over().map_err(|error| (1, error.into()))
        }
        Err(error) => return error.print_and_exit_code("skein-agent").into(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, error)) => {
            eprintln!("skein-agent: {}", with_causes(error.as_ref()));
            code.into()
        }
    }
}

fn uninstall(folder: &Path, secrets: &Path, docker_host: &str) -> Result<(), (u8, Box<dyn Error>)> {
    if !folder.is_dir() {
        return Err((EXIT_USAGE, format!("{} is not an agent data directory", folder.display()).into()));
    }
    let identity = PersistentIdentity::open(folder, 0).map_err(|error| (1, error.into()))?;
    let docker = DockerRuntime::new(docker_host).map_err(|error| (EXIT_USAGE, error.into()))?;
    if skein_agent_network::uninstall(folder, identity.node, || release_docker(&docker, folder))
        .map_err(|error| (1, error.into()))?
    {
        println!("the routed network is removed from this machine");
    }
    SecretsDirectory::new(secrets, identity.node).remove().map_err(|error| (1, error.into()))?;
    let removed = names::uninstall(identity.node).map_err(|error| (1, error.into()))?;
    println!("{removed} {} removed from this machine", if removed == 1 { "address" } else { "addresses" });
    Ok(())
}

/// A failure must not keep the rest of the network on the machine.
#[tokio::main(flavor = "current_thread")]
async fn release_docker(docker: &DockerRuntime, directory: &Path) {
    let announce = |id: &str, name: &str| {
        eprintln!("stopping {name}, which needs Skein's network");
        if let Err(error) = checkpoint::note_disconnection(directory, &[id]) {
            eprintln!("warning: {name} may need skein compose start after a reinstallation: {error}");
        }
    };
    if let Err(error) = docker.remove_routed_networks(&announce).await {
        eprintln!(
            "warning: failed to remove Skein's Docker networks: {error}\n\
             next: remove those in docker network ls --filter driver=skein, and their containers"
        );
    }
}

/// One thread is enough: the agent mostly waits for the engine and for masters, and this saves memory.
#[tokio::main(flavor = "current_thread")]
async fn run(mut config: AgentRunConfig, sockets: SocketStore) -> Result<(), (u8, Box<dyn Error>)> {
    let failed = |error: std::io::Error| (1, error.into());
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    if let Some(local) = config.local {
        // The master may start later than this agent, and systemd must not wait for it.
        systemd::ready();
        tokio::select! {
            target = local.token(&config.agent.name) => config.agent.join = Some(target),
            _ = terminate.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
        }
    }
    let agent = Agent::start_with(config.agent, config.runtime, sockets)
        .await
        .map_err(|error| (error.exit_code(), error.into()))?;
    systemd::ready();
    let outcome = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        failure = agent.failed() => Err((failure.exit_code(), failure.into())),
    };
    if system::is_shutting_down().await {
        agent.shut_down().await;
    } else if outcome.is_ok() {
        tracing::info!("agent stopping; containers keep running");
    }
    agent.stop().await;
    outcome
}
