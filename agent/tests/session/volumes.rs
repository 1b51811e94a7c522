//! Backups and restores of volumes, with the real `skein-volumes` or a script in its place.

mod repository;
mod restores;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use skein_agent::{
    agent::{Agent, AgentConfig, AgentHandle},
    runtime::{Owner, VolumeRuntime, fake::FakeRuntime},
};
use skein_common::{
    instance::{DesiredState, InstancePhase, assignment::Assignment},
    service::{Mount, MountKind, MountOptions},
};
use skein_proto::v1::{self, back_up_volumes::Consistency, session_response, volume_task::Task};
use tempfile::TempDir;

use crate::scripted::{
    MockMasterHandle, ScriptedSession, VolumeTaskStream, assignment, cluster, config, id, within,
};

/// A script that writes its pid to a file, reports an open repository, and never finishes.
const ENDLESS: &str = "#!/bin/sh\necho $$ >\"${0%/*}/pid\"\necho '\"Opened\"'\nexec /bin/sleep 1000\n";

/// An agent with one instance that has the volume `data`.
struct VolumeTaskFixture {
    master: MockMasterHandle,
    session: ScriptedSession,
    engine: FakeRuntime,
    agent: AgentHandle,
    folder: TempDir,
    /// The volume's directory.
    data: PathBuf,
}

fn with_volume() -> Assignment {
    let mut assignment = assignment(1, DesiredState::Run);
    assignment.container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".to_owned(),
        read_only: false,
        options: MountOptions::default(),
    }];
    assignment
}

fn program(words: &[&str]) -> v1::ContainerProgram {
    v1::ContainerProgram { command: words.iter().map(|word| (*word).to_owned()).collect() }
}

impl VolumeTaskFixture {
    /// If set, `script` replaces `skein-volumes`.
    async fn start(script: Option<&str>) -> Self {
        let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
        let engine = FakeRuntime::new();
        engine.keep_volumes_in(&folder.path().join("volumes"));
        repository::create(&folder.path().join("repository"));
        let data = engine.foreign_volume("data").unwrap();
        fs::write(data.join("file"), "first").unwrap();
        let mut config = config(&[&master], folder.path());
        if let Some(script) = script {
            config.volumes_program = folder.path().join("script");
            fs::write(&config.volumes_program, script).unwrap();
            fs::set_permissions(&config.volumes_program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let agent = Agent::start(config, engine.clone()).await.unwrap();
        let mut session = master.accept_and_welcome(1).await;
        session.set(vec![with_volume()]).await;
        session.wait_reported(id(1), 1, InstancePhase::Ready).await;
        Self { master, session, engine, agent, folder, data }
    }

    async fn begin(&mut self, task: Task) -> VolumeTaskStream {
        let start = v1::StartVolumeTask { stream_id: "7".to_owned() };
        self.session.send(session_response::Message::StartVolumeTask(start)).await;
        let mut stream = self.master.accept_volume_task().await;
        let first = within("the first message", stream.said.message()).await.unwrap().unwrap();
        assert_eq!(first.stream_id, "7");
        let location = self.folder.path().join("repository").to_str().unwrap().to_owned();
        let repository = v1::VolumeRepository {
            location,
            password: repository::PASSWORD.to_owned(),
            ..Default::default()
        };
        let task = v1::VolumeTask { repository: Some(repository), task: Some(task), ..Default::default() };
        stream
            .orders
            .send(Ok(v1::ServeVolumeTaskResponse { task: Some(task), ..Default::default() }))
            .await
            .unwrap();
        stream
    }

    async fn run(&mut self, task: Task) -> Result<v1::VolumeTaskResult, String> {
        result(self.begin(task).await).await
    }

    async fn back_up(&mut self, consistency: Option<Consistency>) -> Result<v1::VolumeBackup, String> {
        self.run(backup(consistency)).await.map(|mut result| result.backups.remove(0))
    }

    async fn backups(&mut self) -> usize {
        self.run(Task::ListBackups(v1::ListVolumeBackups::default())).await.unwrap().backups.len()
    }

    async fn restore(&mut self, backup: &v1::VolumeBackup) -> Result<Vec<String>, String> {
        self.run(restore(backup)).await.map(|result| result.moved_aside)
    }

    async fn until(&self, what: &str, is_so: impl Fn(&FakeRuntime) -> bool) {
        within(what, self.engine.changes().wait_for(|_| is_so(&self.engine))).await.unwrap();
    }
}

fn backup(consistency: Option<Consistency>) -> Task {
    let volumes =
        if matches!(consistency, Some(Consistency::Dump(_))) { vec![] } else { vec!["data".to_owned()] };
    Task::BackUp(v1::BackUpVolumes {
        instance_id: id(1).to_string(),
        service: "shop_db".to_owned(),
        slot: 1,
        volumes,
        consistency,
        ..Default::default()
    })
}

fn restore(backup: &v1::VolumeBackup) -> Task {
    Task::Restore(v1::RestoreVolumes {
        backup_id: backup.id.clone(),
        volumes: vec!["data".to_owned()],
        load: None,
        instance_id: id(1).to_string(),
        ..Default::default()
    })
}

async fn last_message(mut stream: VolumeTaskStream) -> v1::ServeVolumeTaskRequest {
    loop {
        let message = within("the result", stream.said.message()).await.unwrap().expect("a result");
        if message.progress.is_none() {
            return message;
        }
    }
}

async fn result(stream: VolumeTaskStream) -> Result<v1::VolumeTaskResult, String> {
    let message = last_message(stream).await;
    message.result.ok_or(message.error)
}

fn read(folder: &Path) -> String {
    fs::read_to_string(folder.join("file")).unwrap()
}

#[tokio::test]
async fn restore_keeps_previous_content_and_rejects_volumes_in_use() {
    let mut site = VolumeTaskFixture::start(None).await;
    let backup = site.back_up(Some(Consistency::Pause(v1::PauseContainer {}))).await.unwrap();
    assert_eq!(
        (backup.service.as_str(), backup.slot, backup.node.as_str(), backup.volumes.clone()),
        ("shop_db", 1, "n1", vec!["data".to_owned()])
    );
    assert_eq!(site.engine.paused(), Vec::<String>::new());
    fs::write(site.data.join("file"), "second").unwrap();
    let reason = site.restore(&backup).await.unwrap_err();
    assert!(reason.contains("volume data is in use by the running container skein-web-1-"), "{reason}");

    site.session.set(Vec::new()).await;
    site.session.wait_gone(id(1)).await;
    let unknown = v1::VolumeBackup { id: "0".repeat(64), ..backup.clone() };
    let failed = last_message(site.begin(restore(&unknown)).await).await;
    assert!(failed.error.contains("has no backup 000") && failed.unchanged, "{failed:?}");
    assert_eq!(read(&site.data), "second");

    let moved = site.restore(&backup).await.unwrap();
    assert!(moved[0].starts_with("data.before-restore-2"), "{moved:?}");
    assert_eq!(read(&site.data), "first");
    assert_eq!(read(&site.folder.path().join("volumes").join(&moved[0]).join("_data")), "second");
    assert_eq!(fs::read_dir(site.data.parent().unwrap()).unwrap().count(), 1, "nothing unfinished is left");

    let listed = site.run(Task::ListVolumes(v1::ListNodeVolumes::default())).await.unwrap().volumes;
    let listed: Vec<_> =
        listed.iter().map(|one| (&one.name, one.moved_aside, one.size_bytes > Some(0))).collect();
    assert_eq!(listed, [(&moved[0], true, true)], "not those of others");
    let remove =
        |name: &str| Task::RemoveVolume(v1::RemoveNodeVolume { name: name.to_owned(), ..Default::default() });
    let reason = site.run(remove("data")).await.unwrap_err();
    assert!(reason.contains("run `docker volume rm data` on node n1 to remove it"), "{reason}");
    site.run(remove(&moved[0])).await.unwrap();
    assert!(!site.folder.path().join("volumes").join(&moved[0]).exists());
    site.agent.stop().await;
}

#[tokio::test]
async fn a_volume_with_another_origin_is_not_backed_up() {
    let mut site = VolumeTaskFixture::start(None).await;
    site.run(Task::Open(v1::OpenVolumeRepository {})).await.unwrap();
    let expecting = |origin: &str| {
        let Task::BackUp(task) = backup(None) else { unreachable!() };
        Task::BackUp(v1::BackUpVolumes { origins: vec![format!("data={origin}")], ..task })
    };
    let reason = site.run(expecting("earlier.1")).await.unwrap_err();
    assert!(reason.starts_with("shop_db.1 has a new volume, because data was deleted on n1"), "{reason}");
    site.run(expecting("")).await.unwrap();
    assert_eq!(site.backups().await, 1);
    site.agent.stop().await;
}

fn save_copy(while_used: bool) -> Task {
    Task::SaveCopy(v1::SaveVolumeCopy { volume: "data".to_owned(), while_used })
}

fn restore_copy(backup_id: &str, volume: &str) -> Task {
    let (backup_id, source, volume) = (backup_id.to_owned(), "data".to_owned(), volume.to_owned());
    Task::RestoreCopy(v1::RestoreVolumeCopy { backup_id, source, volume })
}

#[tokio::test]
async fn volume_copy_is_atomic() {
    let mut site = VolumeTaskFixture::start(None).await;
    let reason = site.run(save_copy(false)).await.unwrap_err();
    let expected = "volume data is in use by web.1: stop it (skein service scale web=0), or pass --while-used to copy the volume while it is in use";
    assert_eq!(reason, expected);
    let saved = site.run(save_copy(true)).await.unwrap().backups.remove(0);
    assert_eq!((saved.size_bytes, saved.node.as_str()), (5, "n1"));
    assert_eq!(site.backups().await, 0, "it is no backup of a replica");

    let reason = site.run(restore_copy(&saved.id, "data")).await.unwrap_err();
    assert!(reason.starts_with("node n1 already has a volume data"), "{reason}");
    let reason = site.run(restore_copy(&"0".repeat(64), "new")).await.unwrap_err();
    assert!(reason.contains("has no backup 000"), "{reason}");
    let new = site.folder.path().join("volumes/new");
    assert!(!new.exists(), "a copy that fails leaves no volume");
    site.run(restore_copy(&saved.id, "new")).await.unwrap();
    assert_eq!(read(&new.join("_data")), "first");
    assert_eq!(fs::read_dir(&new).unwrap().count(), 1, "nothing unfinished is left");
    assert_eq!(read(&site.data), "first");
    let only =
        |name: &str| Task::ListVolumes(v1::ListNodeVolumes { name: name.to_owned(), ..Default::default() });
    for (name, count) in [("new", 1), ("data", 1), ("missing", 0)] {
        assert_eq!(site.run(only(name)).await.unwrap().volumes.len(), count, "{name}");
    }
    for omit_sizes in [false, true] {
        let request = v1::ListNodeVolumes { name: "data".to_owned(), omit_sizes, ..Default::default() };
        let listed = site.run(Task::ListVolumes(request)).await.unwrap();
        assert_eq!(listed.volumes[0].size_bytes.is_none(), omit_sizes);
    }

    let delete = Task::DeleteCopy(v1::DeleteVolumeCopy { backup_id: saved.id.clone() });
    site.run(delete).await.unwrap();
    site.run(restore_copy(&saved.id, "late")).await.unwrap_err();
    site.session.set(Vec::new()).await;
    site.session.wait_gone(id(1)).await;
    site.run(save_copy(false)).await.unwrap();
    site.agent.stop().await;
}

#[tokio::test]
async fn a_copy_that_is_interrupted_leaves_no_volume() {
    let mut site = VolumeTaskFixture::start(Some(ENDLESS)).await;
    let new = site.folder.path().join("volumes/new");
    let appears = async |is_there: bool| {
        within("the volume", async {
            while new.join("copying").exists() != is_there || new.exists() != is_there {
                tokio::task::yield_now().await;
            }
        })
        .await;
    };
    let stream = site.begin(restore_copy("1", "new")).await;
    appears(true).await;
    drop(stream);
    appears(false).await;

    let _stream = site.begin(restore_copy("1", "new")).await;
    appears(true).await;
    let owner = Owner { cluster: cluster(), node: site.agent.node() };
    site.agent.stop().await;
    assert!(!new.exists(), "an agent that stops removes it");

    // Simulate the leftovers of a killed agent. A container has since written to one of the volumes.
    let used = site.engine.create_volume(owner, "used", None).await.unwrap();
    fs::write(used.join("file"), "new").unwrap();
    let unused = site.engine.create_volume(owner, "new", None).await.unwrap();
    for content in [&used, &unused] {
        fs::create_dir_all(content.with_file_name("copying/content")).unwrap();
    }
    let agent = Agent::start(config(&[&site.master], site.folder.path()), site.engine.clone()).await.unwrap();
    appears(false).await;
    within("the end of the copy", async {
        while used.with_file_name("copying").exists() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(read(&used), "new");
    agent.stop().await;
}

#[tokio::test]
async fn dump_load_and_hold_commands_run_in_the_container() {
    let mut site = VolumeTaskFixture::start(None).await;
    let dump = |words: &[&str]| Some(Consistency::Dump(program(words)));
    let saved = site.back_up(dump(&["echo", "all", "tables"])).await.unwrap();
    assert_eq!((saved.size_bytes, saved.volumes.len()), (11, 0));
    let load = |words: &[&str]| {
        Task::Restore(v1::RestoreVolumes {
            backup_id: saved.id.clone(),
            volumes: Vec::new(),
            load: Some(program(words)),
            instance_id: id(1).to_string(),
            ..Default::default()
        })
    };
    let piped = site.run(load(&["cat"])).await.unwrap();
    assert!(piped.backups[0].warnings[0].contains("the container has no `sh`"), "{piped:?}");
    let failed = last_message(site.begin(load(&["false"])).await).await;
    assert_eq!((failed.error.as_str(), failed.unchanged), ("`false` exited with code 1", false));

    let hold = |words: &[&str]| Some(Consistency::Hold(program(words)));
    site.back_up(hold(&["hold"])).await.unwrap();
    assert_eq!(site.backups().await, 2);
    for (consistency, expected) in [
        (dump(&["false"]), "`false` exited with code 1"),
        (dump(&["true"]), "the `dump` command wrote nothing"),
        (hold(&["false"]), "`false` exited without printing a line"),
    ] {
        let reason = site.back_up(consistency).await.unwrap_err();
        assert!(reason.starts_with(expected), "{reason}");
    }
    assert_eq!(site.backups().await, 2, "a backup that failed is not saved");
    assert_eq!(site.engine.commands(), 0);
    site.agent.stop().await;
}

#[tokio::test]
async fn canceled_backup_resumes_the_paused_container() {
    let mut site = VolumeTaskFixture::start(Some(ENDLESS)).await;
    let stream = site.begin(backup(Some(Consistency::Pause(v1::PauseContainer {})))).await;
    site.until("a pause", |engine| !engine.paused().is_empty()).await;
    let second = site.begin(backup(None)).await;
    let mut third = site.begin(backup(None)).await;
    let queued = within("progress", third.said.message()).await.unwrap().unwrap();
    assert!(queued.progress.is_some(), "{queued:?}");
    drop((second, third));
    drop(stream);
    site.until("the end of the pause", |engine| engine.paused().is_empty()).await;
    site.agent.stop().await;
}

#[tokio::test]
async fn stopping_the_agent_cancels_its_volume_tasks() {
    let mut site = VolumeTaskFixture::start(Some(ENDLESS)).await;
    let _stream = site.begin(backup(Some(Consistency::Pause(v1::PauseContainer {})))).await;
    site.until("a pause", |engine| !engine.paused().is_empty()).await;
    let file = site.folder.path().join("pid");
    let pid = within("a process", async {
        loop {
            if let Ok(Ok(pid)) = fs::read_to_string(&file).map(|text| text.trim().parse::<u32>()) {
                return pid;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    site.agent.stop().await;
    assert_eq!(site.engine.paused(), Vec::<String>::new());
    let process = PathBuf::from(format!("/proc/{pid}"));
    within("the end of the process", async {
        while process.exists() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn helper_process_failure_reports_the_cause() {
    let mut site = VolumeTaskFixture::start(Some("#!/bin/sh\necho 'out of memory' >&2\nexit 3\n")).await;
    let reason = site.back_up(Some(Consistency::Pause(v1::PauseContainer {}))).await.unwrap_err();
    assert_eq!(reason, "skein-volumes exited without a result (exit status: 3): out of memory");
    assert!(!site.folder.path().join("paused-containers").exists(), "no pause before the repository is open");
    site.until("the end of the pause", |engine| engine.paused().is_empty()).await;
    fs::remove_file(site.folder.path().join("script")).unwrap();
    let reason = site.back_up(None).await.unwrap_err();
    assert!(
        reason.ends_with(
            "script is missing on this node: install it in the same directory as skein-agent, from the same package"
        )
    );
    site.agent.stop().await;
}

#[tokio::test]
async fn restarted_agent_resumes_containers_left_paused() {
    let (master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let engine = FakeRuntime::new();
    for container in ["a", "b"] {
        engine.pause(container).await.unwrap();
    }
    fs::write(folder.path().join("paused-containers"), "a\nb\n").unwrap();
    let config: AgentConfig = config(&[&master], folder.path());
    let agent = Agent::start(config, engine.clone()).await.unwrap();
    let mut changes = engine.changes();
    within("the end of the pause", changes.wait_for(|_| engine.paused().is_empty())).await.unwrap();
    agent.stop().await;
}

#[tokio::test]
async fn a_backup_makes_the_agent_save_the_masters_revision() {
    let mut fixture = VolumeTaskFixture::start(Some(ENDLESS)).await;
    let (file, mut task) = (fixture.folder.path().join("revision"), None);
    // The first revision is saved because of the assignments.
    for revision in [1_u64, 2] {
        if revision == 2 {
            task = Some(fixture.begin(backup(None)).await);
        }
        let saving = async {
            while fs::read_to_string(&file).ok() != Some(revision.to_string()) {
                let answer = v1::HeartbeatAnswer { term: 1, revision, ..Default::default() };
                fixture.session.send(session_response::Message::Heartbeat(answer)).await;
                tokio::task::yield_now().await;
            }
        };
        within("the saved revision", saving).await;
    }
    drop(task);
    fixture.agent.stop().await;
}
