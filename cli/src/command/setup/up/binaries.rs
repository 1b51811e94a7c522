//! Finds the daemons' binaries, and builds them under `cargo run`, which compiles only the CLI.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use tokio::process::Command;

use crate::{failure::Result, terminal::Terminal};

/// With `--workspace`, Cargo selects the same features as for `cargo run`, and reuses the compiled dependencies.
const BUILD: &str = "build --workspace --bin skein-master --bin skein-agent --bin skein-volumes";

/// Looks in the same directory as this binary, and then in `PATH`.
pub fn find(program: &str) -> Result<PathBuf> {
    let beside = env::current_exe().ok().map(|own| own.with_file_name(program));
    let search = env::var_os("PATH").unwrap_or_default();
    let mut candidates =
        beside.into_iter().chain(env::split_paths(&search).map(|directory| directory.join(program)));
    candidates.find(|path| path.is_file()).ok_or_else(|| {
        failed!(
            "{program} is neither next to skein nor in PATH\nnext: install it, or run cargo run -- up in Skein's source tree"
        )
    })
}

/// Does nothing unless `cargo run` has started this process.
pub async fn build(terminal: &Terminal, environment: &BTreeMap<String, String>) -> Result<()> {
    let own = env::current_exe().unwrap_or_default();
    let directory = own.parent().unwrap_or(&own);
    let Some(mut cargo) = build_command(environment, directory) else { return Ok(()) };
    terminal.note("building the master and the agent");
    if !cargo.status().await.is_ok_and(|status| status.success()) {
        return Err(failed!("the master and the agent could not be built\nnext: cargo {BUILD}"));
    }
    terminal
        .note(&format!("to use skein in other directories: export PATH=\"{}:$PATH\"", directory.display()));
    Ok(())
}

fn build_command(environment: &BTreeMap<String, String>, directory: &Path) -> Option<Command> {
    environment.get("CARGO_PKG_NAME").filter(|name| *name == env!("CARGO_PKG_NAME"))?;
    let profile = directory.file_name()?.to_str()?;
    let mut cargo = Command::new(environment.get("CARGO")?);
    cargo.args(BUILD.split(' ')).args(["--profile", if profile == "debug" { "dev" } else { profile }]);
    cargo.arg("--manifest-path").arg(environment.get("CARGO_MANIFEST_PATH")?);
    // Build scripts such as ring's watch the variables that describe a package, and would run again.
    for name in environment
        .keys()
        .filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
    {
        cargo.env_remove(name);
    }
    Some(cargo)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cargo_run_of_the_cli_builds_and_it_keeps_its_profile() {
        let command = |package: &str, directory: &str| {
            let variables =
                [("CARGO", "cargo"), ("CARGO_MANIFEST_PATH", "Cargo.toml"), ("CARGO_PKG_NAME", package)];
            let environment =
                BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
            build_command(&environment, Path::new(directory))
        };
        assert!(command("other", "target/debug").is_none());
        for (directory, profile) in [("target/debug", "dev"), ("target/release", "release")] {
            let cargo = command("skein-cli", directory).unwrap();
            assert!(cargo.as_std().get_args().any(|word| word == profile), "{cargo:?}");
            assert_eq!(cargo.as_std().get_envs().filter(|(_, value)| value.is_none()).count(), 2);
        }
    }
}
