//! A story's Compose project: a database, two services that run once, an application and a worker that share their media,
//! and tools in a profile.
//!
//! Invariant: the specs come from the real reader, and each service has at most one mount.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    io,
    path::Path,
};

use serde::{Deserialize, Serialize};
use skein_compose::{ComposeInput, ComposeSource, Diagnostic, Stack, project::ProjectOptions};

use super::{Action, CRASHING_IMAGE, Step, VOLUME_IMAGE};
use crate::rng::SimRng;

pub const PROJECT: &str = "blog";
/// The command of the services that exit when their work is done.
pub const SEED_COMMAND: &str = "seed";
/// The second checkout contains the host paths, which makes them directories of the project.
const CHECKOUTS: [&str; 2] = ["/opt/blog", "/srv/blog"];

/// The project's files, as one command sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct Checkout {
    pub version: u32,
    /// `None` = the volume that its image declares.
    pub database: Option<Place>,
    pub media: Option<Place>,
    /// Without workers, only the tools write to the media.
    pub workers: u32,
    pub is_second: bool,
    /// The database's storage has another name.
    pub is_renamed: bool,
    pub crashes: bool,
    /// The first checkout is on a node. The second one then acts like a client that knows nothing of homes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_on_node: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub seed_is_job: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_highly_available: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    Volume,
    /// A volume with daily backups.
    SavedVolume,
    Directory,
    HostPath,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    Db,
    App,
    Tools,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComposeCommand {
    /// Docker Compose has run the database on the selected machine, and has left its data there.
    Migrate(usize),
    Up {
        with_tools: bool,
        accepts_change: bool,
    },
    /// `None` = all services.
    Stop(Option<Part>),
    Start,
    /// Stops the database, and starts its container with `docker start`.
    StartInDocker,
    Restart,
    Down {
        volumes: bool,
    },
    Run(Part),
    RollBack,
    BackUp,
    /// Restores the database, in place or on the selected machine.
    Restore(Option<usize>),
}

impl Part {
    pub const fn key(self) -> &'static str {
        match self {
            Self::Db => "db",
            Self::App => "app",
            Self::Tools => "tools",
        }
    }

    pub fn service(self) -> String {
        skein_compose::service_name(PROJECT, self.key())
    }
}

impl Place {
    fn source(self, name: &str) -> String {
        match self {
            Self::Volume | Self::SavedVolume => name.to_owned(),
            Self::Directory => format!("./{name}"),
            Self::HostPath => format!("{}/{name}", CHECKOUTS[1]),
        }
    }
}

impl Checkout {
    /// The variants that have one setting less.
    pub(crate) fn simplifications() -> [fn(&mut Self); 5] {
        [
            |one| one.media = None,
            |one| one.database = None,
            |one| one.workers = 0,
            |one| one.crashes = false,
            |one| one.is_highly_available = false,
        ]
    }

    fn file(self) -> String {
        let mount = |place: Option<Place>, name: &str, target: &str| {
            place.map(|place| format!(", volumes: ['{}:{target}']", place.source(name))).unwrap_or_default()
        };
        let rows = if self.is_renamed { "tables" } else { "rows" };
        let mut db = format!("restart: always, ports: ['80']{}", mount(self.database, rows, "/data"));
        if self.database == Some(Place::SavedVolume) {
            db += ", x-skein: { backup: '@daily' }";
        }
        let app = format!(
            "restart: always, ports: ['80'], depends_on: {{ setup: {{ condition: service_completed_successfully }} }}{}",
            mount(self.media, "media", "/media:ro")
        );
        let media = mount(self.media, "media", "/media");
        let worker = format!(
            "restart: always, depends_on: {{ db: {{ restart: true }} }}, deploy: {{ replicas: {} }}{media}",
            self.workers
        );
        let mode = if self.seed_is_job { ", deploy: { mode: replicated-job }" } else { "" };
        let services = [
            ("db", if self.database.is_some() { "plain:1" } else { VOLUME_IMAGE }, db),
            // The reader makes a job of a service whose completion is awaited.
            ("setup", "plain:1", format!("command: [{SEED_COMMAND}], depends_on: [db]")),
            ("seed", "plain:1", format!("command: [{SEED_COMMAND}], depends_on: [db]{mode}")),
            ("app", if self.crashes { CRASHING_IMAGE } else { "plain:1" }, app),
            ("tools", "plain:1", format!("restart: always, profiles: [tools]{media}")),
            ("worker", "plain:1", worker),
        ];
        let mut file = format!("name: {PROJECT}\nvolumes: {{ {rows}: {{}}, media: {{}} }}\nservices:\n");
        for (key, image, rest) in services.iter().filter(|(key, ..)| *key != "worker" || self.workers > 0) {
            // The database changes less often than the code.
            let version = if *key == "db" { self.version / 3 } else { self.version };
            _ = writeln!(
                file,
                "  {key}: {{ image: '{image}', environment: {{ VERSION: '{version}' }}, {rest} }}"
            );
        }
        if self.is_highly_available {
            file += "x-skein: { availability: high }\n";
        }
        file
    }

    /// Reads the project as `skein compose` does. The checkout has none of the directories with data.
    pub(crate) fn read(self, with_tools: bool) -> Result<Stack, Vec<Diagnostic>> {
        let input = ComposeInput {
            files: &[ComposeSource { name: "compose.yaml".to_owned(), text: self.file() }],
            folder: Path::new(CHECKOUTS[usize::from(self.is_second)]),
            stack: None,
            environment: &BTreeMap::new(),
            read_file: &|_| Err(io::ErrorKind::NotFound.into()),
        };
        let services = Vec::from_iter(with_tools.then(|| Part::Tools.key().to_owned()));
        skein_compose::project::read(&input, &ProjectOptions { services, ..ProjectOptions::default() })
    }
}

impl fmt::Display for Checkout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = if self.is_renamed { "tables" } else { "rows" };
        write!(f, "version {} in {}", self.version, CHECKOUTS[usize::from(self.is_second)])?;
        f.write_str(if self.is_on_node && !self.is_second { " on a node" } else { "" })?;
        for (place, name) in [(self.database, rows), (self.media, "media")] {
            place.map_or(Ok(()), |place| write!(f, ", mounts {}", place.source(name)))?;
        }
        f.write_str(if self.seed_is_job { ", seeds with a job" } else { "" })?;
        f.write_str(if self.is_highly_available { ", highly available" } else { "" })?;
        write!(f, ", {} workers{}", self.workers, if self.crashes { ", crashes" } else { "" })
    }
}

/// The commands of one user, in order.
pub(super) fn drawn(rng: &mut SimRng) -> Vec<Step> {
    let places = [Place::Volume, Place::SavedVolume, Place::Directory, Place::HostPath];
    let mut files = Checkout {
        database: rng.pick(&places).filter(|_| rng.percent(70)),
        media: rng.pick(&[Place::Volume, Place::Directory, Place::HostPath]).filter(|_| rng.percent(80)),
        workers: rng.below(3),
        ..Checkout::default()
    };
    files.is_on_node =
        files.workers != 1 && [files.database, files.media].iter().all(|one| *one != Some(Place::HostPath));
    let mut commands =
        Vec::from_iter(rng.percent(25).then(|| (files, ComposeCommand::Migrate(rng.index(60)))));
    let first = ComposeCommand::Up { with_tools: false, accepts_change: false };
    commands.extend(rng.percent(85).then_some((files, first)));
    for _ in 0..rng.range(4..12) {
        let command = ComposeCommand::drawn(rng);
        if matches!(command, ComposeCommand::Up { .. } | ComposeCommand::Run(_)) && rng.percent(70) {
            files.version += 1;
            files.seed_is_job = files.version % 4 == 3;
        }
        let (is_second, is_renamed, crashes) = (rng.percent(12), rng.percent(10), rng.percent(10));
        commands.push((Checkout { is_second, is_renamed, crashes, ..files }, command));
    }
    let step = |(files, command)| Step {
        action: Action::Compose(files, command),
        pause: if rng.percent(25) { rng.range(0..5) } else { rng.range(15..50) },
    };
    commands.into_iter().map(step).collect()
}

impl ComposeCommand {
    fn drawn(rng: &mut SimRng) -> Self {
        let part = rng.pick(&[Part::Db, Part::App, Part::Tools]).unwrap_or(Part::Db);
        let commands = [
            (12, Self::Up { with_tools: rng.percent(25), accepts_change: rng.percent(15) }),
            (4, Self::Stop(rng.percent(30).then_some(part))),
            (2, Self::Start),
            (1, Self::StartInDocker),
            (2, Self::Restart),
            (3, Self::Down { volumes: rng.percent(35) }),
            (4, Self::Run(part)),
            (3, Self::RollBack),
            (2, Self::BackUp),
            (1, Self::Restore(rng.percent(30).then(|| rng.index(60)))),
        ];
        rng.weighted(&commands).unwrap_or(Self::Start)
    }
}
