//! `pre_start` steps, one-off commands and access to the node, which version 0.3 added.

use std::sync::Arc;

use skein_common::{
    ServiceId,
    cluster::ClusterConfig,
    service::{HostAccess, OneOff, PreStartStep, ProcessOverrides, ServiceSpec},
};

use super::golden;
use crate::{Command, CommandKind, command::Actor, testing::spec, workloads::images::ImageCommand};

fn commands() -> Vec<Command> {
    let (id, run) = (ServiceId::from_random(1), ServiceId::from_random(2));
    let process = || ProcessOverrides { command: vec!["migrate".to_owned()], ..Default::default() };
    let create = |change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = spec("web");
        change(&mut spec);
        CommandKind::CreateService { id, spec: Arc::new(spec) }
    };
    let config = Arc::new(ClusterConfig { allow_host_access: true, ..Default::default() });
    let kinds = [
        create(&|spec| spec.container.shm_bytes = Some(1 << 28)),
        create(&|spec| spec.container.no_new_privileges = true),
        create(&|spec| spec.container.host_access = HostAccess { pid: true, ..Default::default() }.boxed()),
        create(&|spec| spec.pre_start = vec![PreStartStep { image: "tools".to_owned(), process: process() }]),
        CommandKind::RunOneOff {
            id,
            run,
            one_off: Arc::new(OneOff { process: process(), ..Default::default() }),
        },
        CommandKind::ConfigureCluster { expected: None, config },
    ];
    kinds.map(|kind| Command::by(Actor::User, kind)).into()
}

#[test]
fn commands_load() {
    let bytes = golden("run-commands", 1, &skein_msgpack::to_vec(&commands()).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands());
}

#[test]
fn a_pull_and_a_run_with_its_own_spec_load() {
    let [id, run] = [1, 2].map(ServiceId::from_random);
    let one_off = OneOff { spec: Some(spec("web").into()), name: "seed".to_owned(), ..Default::default() };
    let pull = ImageCommand::Remember { stack: "shop".to_owned(), reference: "web:1@sha256:ab".to_owned() };
    let commands = [CommandKind::RunOneOff { id, run, one_off: one_off.into() }, CommandKind::Image(pull)]
        .map(|kind| Command::by(Actor::User, kind));
    let bytes = golden("compose-commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}
