//! The choices in which Docker Compose differs from the released behavior of `skein compose`.
//!
//! Invariant: only the name that the program is called by selects them. No choice weakens a guard for data or ports.

/// The release of Docker Compose whose interface both names follow. Installers compare it with their minimum, and many
/// accept only the major version 2.
pub const INTERFACE_VERSION: &str = "2.40.0";

/// The default is `skein compose`.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct ComposeConventions {
    /// SIGINT and SIGTERM stop the services of an attached `up`.
    pub signals_stop_project: bool,
    /// `up`, `start` and `restart` succeed once the containers have started, whatever those do afterward.
    pub succeeds_at_start: bool,
    /// `up` has no default for `--wait-timeout`, so a migration may take any time.
    pub waits_without_limit: bool,
    /// `create` also creates the containers, and with them the volumes.
    pub creates_containers: bool,
    /// On a master's machine, an image that its Docker lacks is built again, although the cluster has it.
    pub rebuilds_removed_images: bool,
    /// The container of `run` has a name, stays without `--rm`, and counts as a container of the project.
    pub keeps_runs: bool,
    /// `COMPOSE_REMOVE_ORPHANS`, `COMPOSE_IGNORE_ORPHANS` and `psFormat` apply, and `exec -e` skips an unset variable.
    pub reads_docker_settings: bool,
    /// Progress goes to standard error, `config`, `ls`, `ps` and logs have Docker's form, and each failure exits with 1.
    pub has_docker_output: bool,
}

impl ComposeConventions {
    pub const DOCKER_COMPOSE: Self = Self {
        signals_stop_project: true,
        succeeds_at_start: true,
        waits_without_limit: true,
        creates_containers: true,
        rebuilds_removed_images: true,
        keeps_runs: true,
        reads_docker_settings: true,
        has_docker_output: true,
    };
}
