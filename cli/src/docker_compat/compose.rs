//! The commands and flags of `docker compose` that `skein compose` rejects, each with what to do instead.

/// A command, its flags (none = the whole command), the reason and the alternative.
type Rejected = (&'static str, &'static [&'static str], &'static str, &'static str);

const LOCAL: &str = "this does not involve the cluster";

const REJECTED: &[Rejected] = &[
    ("bridge", &[], LOCAL, "docker compose bridge"),
    ("publish", &[], LOCAL, "docker compose publish"),
    ("commit", &["-p", "--pause"], "the container is always paused", "docker commit"),
    ("watch", &["--prune"], "skein does not remove local images", "docker image prune"),
    ("attach", &["--detach-keys"], "the keys cannot be changed", "detach with Ctrl-P Ctrl-Q"),
    ("attach", &["--sig-proxy"], "signals are not forwarded", "skein compose kill"),
    ("build", &["--check", "--print"], LOCAL, "docker compose build"),
    (
        "build",
        &["--provenance", "--sbom"],
        "images go to the cluster, without attestations",
        "for a registry, run docker compose build",
    ),
    (
        "build",
        &["--memory"],
        "BuildKit has no limit for one build",
        "limit a builder, and select it with --builder",
    ),
    (
        "config",
        &["--resolve-image-digests", "--lock-image-digests"],
        "a deployment resolves the images",
        "skein stack export PROJECT",
    ),
    ("config", &["--hash"], "the masters compare the settings themselves", "skein compose --dry-run up"),
    ("config", &["--models", "--variables"], LOCAL, "docker compose config"),
    ("cp", &["--all"], "a run is a separate service", "skein cp PATH RUN:PATH"),
    (
        "exec",
        &["--privileged"],
        "a command has the privileges of its container",
        "skein compose run --cap-add NAME SERVICE",
    ),
];

/// The options of `compose` itself that take a value.
pub(super) const WITH_VALUE: [&str; 10] = [
    "-f",
    "--file",
    "-p",
    "--project-name",
    "--project-directory",
    "--env-file",
    "--profile",
    "--ansi",
    "--progress",
    "--parallel",
];

/// `words` start with the subcommand.
pub(super) fn hint(words: &[&str]) -> Option<String> {
    let (typed, rest) = words.split_first()?;
    let (.., reason, next) = REJECTED.iter().find(|(command, flags, ..)| {
        command == typed && (flags.is_empty() || flags.iter().any(|flag| rest.contains(flag)))
    })?;
    Some(format!("{reason}\nnext: {next}"))
}
