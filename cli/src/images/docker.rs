//! Runs the user's `docker` command, so that their context, builder and registry logins apply.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Seek as _, Write as _},
    process::{Output, Stdio},
};

use skein_common::image::with_tag;
use skein_compose::{BuildSecret, BuildSecrets, ImageBuild};
use skein_images::{ImageProvenance, SavedImage};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader},
    process::Command,
    task,
};

use super::dockerfile;
use crate::{app::App, failure::Result, terminal::Terminal};

/// `/tmp` is often in memory, and an image can be larger than that.
const LARGE_FILES: &str = "/var/tmp";

/// Docker prints its own errors. Lines of piped output start with the label.
async fn run(command: &mut Command, terminal: &Terminal, label: &str) -> io::Result<()> {
    let mut child = command.kill_on_drop(true).spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("the docker command is not installed on this computer"),
        _ => error,
    })?;
    tokio::join!(relay(child.stdout.take(), terminal, label), relay(child.stderr.take(), terminal, label));
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("docker failed ({status})"))) }
}

async fn relay(output: Option<impl AsyncRead + Unpin>, terminal: &Terminal, label: &str) -> Option<()> {
    let mut lines = BufReader::new(output?).split(b'\n');
    // The line may have the progress bar of a push.
    let clear = if terminal.err_is_terminal { "\r\x1b[K" } else { "" };
    loop {
        let line = lines.next_segment().await.ok()??;
        let line = String::from_utf8_lossy(&line);
        // A progress display redraws its line.
        let last = line.trim_end().rsplit('\r').next().unwrap_or_default();
        terminal.print_stderr(&format!("{clear}{label} | {last}"));
    }
}

/// `None` = the docker command cannot run.
async fn output_of(arguments: &[&str]) -> Option<Output> {
    Command::new("docker").args(arguments).kill_on_drop(true).output().await.ok()
}

/// Flags depend on the versions of the client and the daemon, on plugins and on the environment.
async fn supports(subcommand: &str, flag: &str) -> bool {
    let help = output_of(&[subcommand, "--help"]).await;
    help.is_some_and(|help| String::from_utf8_lossy(&help.stdout).split_whitespace().any(|word| word == flag))
}

/// Only BuildKit has a choice of progress displays.
pub(super) async fn uses_buildkit() -> bool {
    supports("build", "--progress").await
}

pub(super) async fn driver_of(builder: &str) -> Option<String> {
    let output = output_of(&["buildx", "inspect", "--", builder]).await?;
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .find_map(|line| Some(line.strip_prefix("Driver:")?.trim().to_owned()))
}

/// With a label, the output is shown line by line, so that it can be mixed with that of other builds.
pub(super) async fn build(
    app: &App,
    image: &str,
    build: &ImageBuild,
    platform: &str,
    secrets: &BuildSecrets,
    label: Option<&str>,
) -> Result<()> {
    let built = async {
        let mut command = Command::new("docker");
        command
            .args(["build", &format!("--tag={image}"), &format!("--platform={platform}")])
            .args(&build.options);
        if dockerfile::needs_buildkit(build) && !app.environment.contains_key("DOCKER_BUILDKIT") {
            command.env("DOCKER_BUILDKIT", "1");
        }
        // A builder in a container keeps its result to itself, and the tag would still refer to the previous image.
        if supports("build", "--load").await {
            command.arg("--load");
        }
        command.stdin(Stdio::null()).stdout(io::stderr());
        if label.is_some() {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
        }
        if app.terminal.quiet {
            command.arg("--quiet").stdout(Stdio::null());
        }
        if let Some(text) = &build.dockerfile_inline {
            let mut file = tempfile::tempfile()?;
            file.write_all(text.as_bytes())?;
            file.rewind()?;
            command.arg("--file=-").stdin(file);
        }
        for (number, (id, name)) in build.secrets.iter().enumerate() {
            let undefined =
                || io::Error::other(format!("secrets.{name} needs a file, or a variable that is set"));
            let source = match secrets.sources.get(name).ok_or_else(undefined)? {
                // Docker parses the option as CSV.
                BuildSecret::File(path) => format!("\"src={}\"", path.to_string_lossy().replace('"', "\"\"")),
                BuildSecret::Value(value) => {
                    command.env(format!("BUILD_SECRET_{number}"), value);
                    format!("env=BUILD_SECRET_{number}")
                }
            };
            command.arg(format!("--secret=id={id},{source}"));
        }
        run(command.args(["--", &build.context]), &app.terminal, label.unwrap_or_default()).await
    };
    built.await.map_err(|error| failed!("cannot build {image}: {error}"))
}

/// `None` = the local Docker does not have the image, or is not installed.
pub async fn inspect(image: &str) -> Option<ImageProvenance> {
    let output =
        output_of(&["image", "inspect", "--", image]).await.filter(|output| output.status.success())?;
    serde_json::from_slice::<Vec<ImageProvenance>>(&output.stdout).ok()?.pop()
}

/// `None` = the local Docker does not have the network, or is not installed.
pub async fn inspect_network(name: &str) -> Option<serde_json::Value> {
    let output = output_of(&["network", "inspect", "--", name]).await?;
    // Docker also accepts the start of an ID.
    let mut found: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).ok()?;
    found.pop().filter(|one| one["Name"] == name)
}

/// The IDs of the images of those containers that the local Docker has.
pub async fn images_of(containers: &[String]) -> Vec<String> {
    let mut command = Command::new("docker");
    command.args(["container", "inspect", "--format={{.Image}}", "--"]).args(containers);
    // The command fails if a container is on another machine, but still prints the others.
    let printed = command.kill_on_drop(true).output().await.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&printed).split_whitespace().map(str::to_owned).collect()
}

/// Removes a name from the local Docker, if it has it.
///
/// # Errors
/// When Docker refuses, for example because a container uses the image.
pub async fn remove(app: &App, image: &str) -> io::Result<()> {
    if inspect(image).await.is_none() {
        return Ok(());
    }
    let mut command = Command::new("docker");
    run(command.args(["image", "rm", "--", image]).stdout(Stdio::null()), &app.terminal, "").await
}

/// Pushes a local image to its registry.
///
/// # Errors
/// When Docker lacks the image, or the registry rejects it.
pub async fn push(app: &App, image: &str) -> io::Result<()> {
    let mut command = Command::new("docker");
    command.arg("push").args(app.terminal.quiet.then_some("--quiet"));
    run(command.args(["--", image]).stdout(io::stderr()), &app.terminal, "").await
}

/// Creates an unnamed file, which disappears however this process exits.
///
/// # Errors
/// When no temporary directory is writable.
pub fn large_file(app: &App) -> io::Result<File> {
    let directory = app.environment.get("TMPDIR").map_or(LARGE_FILES, String::as_str);
    tempfile::tempfile_in(directory).or_else(|_| tempfile::tempfile())
}

/// Prefers a variant for one of these platforms. With the containerd image store, Docker would prefer its own.
async fn export(app: &App, image: &str, platforms: &BTreeSet<String>) -> io::Result<File> {
    let attempt = async |flag: Option<String>, errors: Stdio| {
        let (file, mut command) = (large_file(app)?, Command::new("docker"));
        // Without a tag, Docker would export all tags.
        command.arg("save").args(flag).args(["--", &with_tag(image)]);
        run(command.stdout(file.try_clone()?).stderr(errors), &app.terminal, "").await.map(|()| file)
    };
    for platform in platforms {
        // Fails immediately if the image has no such variant, or Docker is older than version 28.
        if let Ok(file) = attempt(Some(format!("--platform={platform}")), Stdio::null()).await {
            return Ok(file);
        }
    }
    attempt(None, Stdio::inherit()).await
}

/// Exports the image, unless its layers can be read individually from Docker's directory.
pub(super) async fn open(
    app: &App,
    image: &str,
    local: Option<ImageProvenance>,
    platforms: &BTreeSet<String>,
) -> Result<SavedImage> {
    app.terminal.note(&format!("{image}: reading the local image"));
    if let Some((local, file)) = local.zip(large_file(app).ok())
        && let Ok(Ok(found)) = task::spawn_blocking(move || SavedImage::in_engine(&local, file)).await
    {
        return Ok(found);
    }
    save(app, image, platforms).await
}

pub(super) async fn save(app: &App, image: &str, platforms: &BTreeSet<String>) -> Result<SavedImage> {
    let saved = async {
        let file = Box::pin(export(app, image, platforms)).await?;
        task::spawn_blocking(|| SavedImage::open(file)).await?
    };
    saved.await.map_err(|error| failed!("cannot export {image}: {error}\nnext: docker image ls"))
}
