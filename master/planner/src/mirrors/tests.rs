//! Deployments that request, omit or change a replicated volume, and what follows for its copies.

use std::{sync::Arc, time::Duration};

use skein_common::{
    Revision,
    node::Availability,
    service::{ServiceSpec, VolumeReplication, is_volume_name},
};
use skein_master_state::{
    Command, CommandKind, FeatureLevel,
    command::Actor,
    drain,
    storage::{
        mirrors::{
            Mirror, MirrorCommand, MirrorDefinition, MirrorPhase,
            protocol::{Attachment, CopyStatus, Support},
        },
        volume_tasks::{VolumeEffect, VolumeUpdate},
    },
    workloads::deployments::DeployStack,
};

use super::{command, nodes::needs_new_standby};
use crate::{
    data_placement::tests::project,
    storage_admission::{StorageAdmission, StorageIntent},
    testing::{Cluster, Planning as _},
};

struct Site {
    cluster: Cluster,
    voters: usize,
    /// The response of every node.
    support: Support,
}

impl Site {
    fn new() -> Self {
        let mut cluster = Cluster::routed(3);
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
        Self { cluster, voters: 3, support: Support { problem: String::new(), free_mib: 10_000 } }
    }

    /// Returns the warnings.
    fn deploy(&mut self, spec: ServiceSpec) -> Result<String, String> {
        let (stack, services) = (spec.stack().to_owned(), vec![Arc::new(spec)]);
        let deploy = DeployStack { stack, services, id_seed: self.cluster.bits(), ..DeployStack::default() };
        let (command, before) = (&CommandKind::DeployStack(Arc::new(deploy)), &self.cluster.state.clone());
        let (mut after, intent) = (before.clone(), &StorageIntent::default());
        after
            .apply(Revision(before.revision().0 + 1), &Command::by(Actor::User, command.clone()))
            .outcome
            .unwrap();
        let (changes, warnings) =
            StorageAdmission { before, after: &after, command, intent }.mirror_changes(&[])?;
        for change in changes {
            let survey = change.nodes().into_iter().map(|node| (node, self.support.clone())).collect();
            self.cluster.accept(change.command(&survey, self.voters, 7)?);
        }
        self.cluster.accept(command.clone());
        Ok(warnings.into_iter().map(|(_, text)| text).collect())
    }

    fn mirror(&self) -> Mirror {
        self.cluster.state.volumes().mirrors().next().unwrap().clone()
    }

    fn definition(&self) -> MirrorDefinition {
        self.mirror().definition
    }

    #[track_caller]
    fn rejects(&mut self, spec: ServiceSpec, expected: &str) {
        let error = self.deploy(spec).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Only the first source is replicated.
fn database(sources: &[&str], size_mib: u64) -> ServiceSpec {
    let (mut spec, request) =
        (project("db", sources), VolumeReplication { replicated: true, size_bytes: size_mib << 20 });
    spec.data.get_or_insert_default().replication.insert(sources[0].to_owned(), request);
    spec
}

#[test]
fn a_file_without_the_key_keeps_the_volume_replicated() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    let before = site.definition();
    assert_eq!(before.phase("data"), Some(MirrorPhase::Current));
    assert!(site.deploy(project("db", &["data"])).unwrap().contains("volume data stays replicated"));
    assert_eq!(site.definition(), before);
}

#[test]
fn a_volume_grows_but_does_not_shrink() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    assert_eq!(site.deploy(database(&["data"], 2_000)).unwrap(), "");
    let grown = site.definition();
    assert_eq!((grown.volumes["data"].size_mib, grown.size_mib), (2_000, 2_048));
    assert!(site.deploy(database(&["data"], 512)).unwrap().contains("cannot shrink, and keeps 2000 MiB"));
    assert_eq!(site.definition(), grown);
}

#[test]
fn data_both_on_a_mirror_and_elsewhere_is_rejected() {
    for other in ["logs", "/logs"] {
        Site::new().rejects(database(&["data", other], 1_024), "a failover would leave /mnt/logs behind");
    }
}

#[test]
fn an_unmet_requirement_is_rejected_with_its_remedy() {
    let spec = || database(&["data"], 1_024);
    Site { voters: 2, ..Site::new() }
        .rejects(spec(), "three masters: add them with skein cluster join-token master");
    let support = Support { problem: "DRBD is missing: install it".to_owned(), free_mib: 10_000 };
    Site { support, ..Site::new() }.rejects(spec(), "on n1, DRBD is missing: install it");
    let with_space = |free_mib| Site { support: Support { problem: String::new(), free_mib }, ..Site::new() };
    with_space(1_535)
        .rejects(spec(), "n1 has 1535 MiB free below /var/lib/skein-storage, and needs 1536 MiB");
    with_space(1_536).deploy(spec()).unwrap();
}

/// The deletion of a stale original can be committed after its node has become the primary.
#[test]
fn forgetting_an_ordinary_volume_leaves_the_replicated_one() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    let effect =
        VolumeEffect::VolumeDeleted { node: site.mirror().record.primary, volume: "data".to_owned() };
    let update = VolumeUpdate { effects: vec![effect], ..VolumeUpdate::default() };
    site.cluster.accept(CommandKind::VolumeTask(update));
    assert_eq!(site.definition().phase("data"), Some(MirrorPhase::Current));
}

#[test]
fn a_retired_copy_has_a_name_that_no_volume_can_have() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    let mut definition = site.definition();
    definition.volumes.get_mut("data").unwrap().phase = MirrorPhase::Retired;
    let (shown, volume) = definition.directories().next().unwrap();
    assert!(is_volume_name(volume) && !is_volume_name(&shown), "{shown}");
}

#[test]
fn a_handover_hardly_waits_for_open_connections() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    let (primary, service) = (site.mirror().record.primary, site.cluster.state.services().next().unwrap().id);
    site.cluster.settle();
    let mut instance = Arc::unwrap_or_clone(site.cluster.live(service).remove(0));
    instance.node = Some(primary);
    let usual = drain::limit(&site.cluster.state, &instance);
    site.cluster.set_availability(primary, Availability::Drained);
    assert!(drain::limit(&site.cluster.state, &instance) < usual);
}

#[test]
fn a_standby_that_stays_drained_is_replaced() {
    let mut site = Site::new();
    site.deploy(database(&["data"], 1_024)).unwrap();
    let Mirror { name, record, .. } = site.mirror();
    for node in [record.primary, record.standby] {
        let (attachment, is_serving) = (Some(Attachment(1)), node == record.primary);
        let status = CopyStatus { exists: true, attachment, is_serving, ..CopyStatus::default() };
        site.cluster.accept(command(&name, MirrorCommand::Report { node, status, stored: None }));
    }
    let is_replaced_after = |site: &Site, minutes| {
        let state = &site.cluster.state;
        needs_new_standby(state, &site.mirror(), state.time() + Duration::from_mins(minutes))
    };
    assert!(!is_replaced_after(&site, 60));
    site.cluster.set_availability(record.standby, Availability::Drained);
    assert!(!is_replaced_after(&site, 9) && is_replaced_after(&site, 10));
}
