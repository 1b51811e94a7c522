//! Tests of secrets as files on the node's in-memory file system.

use std::{fs, path::Path};

use skein_agent::{
    agent::{Agent, AgentConfig},
    runtime::fake::FakeRuntime,
};
use skein_common::{
    ConfigId,
    config::ConfigMount,
    instance::{DesiredState, InstancePhase},
};

use crate::scripted::{CONTENT, MockMasterHandle, assignment, config, id, within};

fn files(folder: &Path) -> Vec<Vec<u8>> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![fs::read(path).unwrap()] }).collect()
}

#[tokio::test]
async fn a_secret_is_in_memory_as_long_as_its_instance_is_assigned() {
    let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let config = AgentConfig { secrets_dir: memory.path().to_owned(), ..config(&[&master], folder.path()) };
    let agent = Agent::start(config, FakeRuntime::new()).await.unwrap();
    let mut session = master.accept_and_welcome(1).await;
    let mut with_secret = assignment(1, DesiredState::Run);
    // Creating files for other users requires privileges that tests may not have.
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    with_secret.container.configs = vec![ConfigMount {
        config: "db_password".to_owned(),
        id: Some(ConfigId::from_random(1)),
        target: String::new(),
        uid,
        gid,
        mode: None,
        template: false,
        secret: true,
    }];
    session.set(vec![with_secret]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    assert_eq!(files(memory.path()), [CONTENT]);
    assert!(!files(folder.path()).iter().any(|file| file.windows(CONTENT.len()).any(|part| part == CONTENT)));

    session.set(Vec::new()).await;
    session.wait_gone(id(1)).await;
    within("the end of the secret", async {
        while !files(memory.path()).is_empty() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    agent.stop().await;
}
