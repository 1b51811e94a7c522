//! The services of a story. As in public Compose files, most of them declare no reservation, probe or policy.

use std::fmt;

use serde::{Deserialize, Serialize};
use skein_common::service::{
    BackupMethod, BackupPolicy, ContainerSpec, DataPolicy, Mount, MountKind, MountOptions, PortPublishing,
    PortSpec, PreStartStep, Probe, ProbeTest, ProcessOverrides, Protocol, Route, ServiceAvailability,
    ServiceMode, ServiceSpec, UpdateOrder, VolumeReplication,
};

use super::Name;
use crate::rng::SimRng;

/// The service whose number of instances the autoscaler sets.
pub const AUTOSCALED: &str = "flex";
/// An image that declares a `VOLUME`.
pub const VOLUME_IMAGE: &str = "database:1";
/// A directory that all machines share.
pub const NETWORK_SHARE: &str = "/nfs";
/// A command that exits with 1.
pub const FAILING_COMMAND: &str = "false";
/// An image whose process fails soon after its start.
pub const CRASHING_IMAGE: &str = "crashing:1";
pub const CRASHING_DIGEST: &str =
    "plain:1@sha256:badbadbadbadbadbadbadbadbadbadbadbadbadbadbadbadbadbadbadbadbad0";
/// The variables that tell a process its version, and the port to listen on.
pub const VERSION: &str = "VERSION";
pub const PORT: &str = "PORT";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct App {
    #[serde(deserialize_with = "super::stored::name")]
    pub name: Name,
    replicas: u32,
    storage: Option<Storage>,
    route: bool,
    /// A third of a machine's memory.
    reservation: bool,
    /// A readiness probe, and updates that start the new instance first.
    probe: bool,
    stops_for_backups: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_highly_available: bool,
}

/// Where a service keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Storage {
    OwnVolume,
    SharedVolume,
    BindMount,
    /// A directory of a Compose project, which holds data only once it is written to.
    ProjectDirectory,
    ImageVolume,
    NetworkShare,
    /// A replicated volume, which all such services share.
    Replicated,
}

impl App {
    pub(super) fn drawn(name: &'static str, rng: &mut SimRng) -> Self {
        let kinds = [
            (2, Storage::OwnVolume),
            (4, Storage::SharedVolume),
            (2, Storage::BindMount),
            (2, Storage::ImageVolume),
            (2, Storage::ProjectDirectory),
            (2, Storage::NetworkShare),
        ];
        let storage = rng.weighted(&kinds).filter(|_| rng.percent(65));
        let has_volume = matches!(storage, Some(Storage::OwnVolume | Storage::SharedVolume));
        Self {
            name,
            replicas: if rng.percent(65) { 1 } else { 2 + rng.below(2) },
            storage,
            route: rng.percent(50),
            reservation: rng.percent(if name == AUTOSCALED { 60 } else { 10 }),
            probe: rng.percent(20),
            stops_for_backups: has_volume && rng.percent(40),
            is_highly_available: false,
        }
    }

    /// The variant of this service that mounts the volume of the others, and stops for its backups.
    pub(super) const fn sharing(self) -> Self {
        Self { storage: Some(Storage::SharedVolume), stops_for_backups: true, ..self }
    }

    pub(super) fn replicated(name: &'static str, rng: &mut SimRng) -> Self {
        Self {
            replicas: 1,
            storage: Some(Storage::Replicated),
            stops_for_backups: false,
            ..Self::drawn(name, rng)
        }
    }

    /// The variants of this service that have one setting less.
    pub fn simplified(self) -> impl Iterator<Item = Self> {
        let variants = [
            Self { replicas: 1, ..self },
            Self { storage: None, stops_for_backups: false, ..self },
            Self { route: false, ..self },
            Self { reservation: false, ..self },
            Self { probe: false, ..self },
            Self { stops_for_backups: false, ..self },
            Self { is_highly_available: false, ..self },
        ];
        variants.into_iter().filter(move |variant| *variant != self)
    }

    #[must_use]
    pub fn spec(&self) -> ServiceSpec {
        let mut spec = plain(self.name);
        if self.storage == Some(Storage::ImageVolume) {
            VOLUME_IMAGE.clone_into(&mut spec.container.image);
        }
        spec.mode = ServiceMode::Replicated { replicas: self.replicas };
        spec.container.mounts.extend(self.mount());
        spec.routes.extend(self.route.then(|| Route::new(format!("{}.example", self.name), "/", 80)));
        if self.storage == Some(Storage::NetworkShare) {
            spec.data =
                Some(Box::new(DataPolicy { shared: ["/data".to_owned()].into(), ..DataPolicy::default() }));
        }
        if let Some(mount) = self.mount().filter(|_| self.storage == Some(Storage::Replicated)) {
            let request = VolumeReplication { replicated: true, size_bytes: 1 << 30 };
            spec.data.get_or_insert_default().replication.insert(mount.source, request);
        }
        if self.reservation {
            spec.resources.reservation.memory_bytes = 2_560 << 20;
        }
        if self.is_highly_available {
            make_highly_available(&mut spec);
        }
        if self.probe {
            spec.container.probes.readiness = Some(Box::new(Probe::new(ProbeTest::Tcp { port: 80 })));
            spec.update.order = UpdateOrder::StartFirst;
        }
        let policy = BackupPolicy { method: BackupMethod::Stop, ..BackupPolicy::default() };
        spec.backup = self.stops_for_backups.then(|| Box::new(policy));
        spec
    }

    fn mount(&self) -> Option<Mount> {
        let (kind, source) = match self.storage? {
            Storage::OwnVolume => (MountKind::Volume, format!("{}-data", self.name)),
            Storage::SharedVolume => (MountKind::Volume, "media".to_owned()),
            Storage::Replicated => (MountKind::Volume, "ledger".to_owned()),
            Storage::BindMount => (MountKind::Bind, format!("/srv/{}", self.name)),
            Storage::ProjectDirectory => (MountKind::Volume, format!("{}_project.data", self.name)),
            Storage::NetworkShare => (MountKind::Bind, NETWORK_SHARE.to_owned()),
            Storage::ImageVolume => return None,
        };
        Some(Mount {
            kind,
            source,
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions {
                files: (self.storage == Some(Storage::ProjectDirectory)).then(String::new),
                ..MountOptions::default()
            },
        })
    }
}

impl fmt::Display for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        if self.replicas != 1 {
            write!(f, ", with {} replicas", self.replicas)?;
        }
        if let Some(mount) = self.mount() {
            write!(f, ", which mounts {}", mount.source)?;
        }
        let settings = [
            (self.storage == Some(Storage::ImageVolume), "an image volume"),
            (self.storage == Some(Storage::Replicated), "replication"),
            (self.name == AUTOSCALED, "autoscaling"),
            (self.route, "a route"),
            (self.reservation, "a reservation"),
            (self.probe, "a probe and start-first updates"),
            (self.stops_for_backups, "backups that stop it"),
            (self.is_highly_available, "high availability"),
        ];
        settings
            .iter()
            .filter(|(is_set, _)| *is_set)
            .try_for_each(|(_, setting)| write!(f, ", with {setting}"))
    }
}

pub(super) fn plain(name: &str) -> ServiceSpec {
    ServiceSpec::new(name, ContainerSpec::new("plain:1"))
}

pub(super) const fn make_highly_available(spec: &mut ServiceSpec) {
    spec.availability = ServiceAvailability::High;
    spec.update.order = spec.availability.default_order();
}

pub fn listen_on(spec: &mut ServiceSpec, port: u16) {
    spec.container.environment.insert(PORT.to_owned(), port.to_string());
    spec.ports = vec![PortSpec {
        container_port: port,
        protocol: Protocol::Tcp,
        publish: PortPublishing::Ingress { port: None },
    }];
    spec.routes.iter_mut().for_each(|route| route.port = port);
}

pub fn set_version(spec: &mut ServiceSpec, version: u64) {
    spec.container.environment.insert(VERSION.to_owned(), version.to_string());
}

pub fn migration(command: &str) -> PreStartStep {
    let process = ProcessOverrides { command: vec![command.to_owned()], ..ProcessOverrides::default() };
    PreStartStep { image: String::new(), process }
}
