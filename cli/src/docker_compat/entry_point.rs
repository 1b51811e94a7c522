//! Runs `skein compose` when the program is called as `docker-compose`, directly or as a plugin of Docker's CLI.

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path};

use serde_json::{Value, json};

use crate::conventions::INTERFACE_VERSION;

/// Docker's CLI sets it for its plugins.
const PLUGIN_VARIABLE: &str = "DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND";

#[derive(Debug, PartialEq, Eq)]
pub enum DockerComposeCall {
    /// Docker's CLI asks for the description of the plugin.
    Metadata(String),
    /// The equivalent command line of `skein`.
    Command(Vec<OsString>),
}

impl DockerComposeCall {
    /// `None` = the program has another name.
    pub fn of(arguments: &[OsString], environment: &BTreeMap<String, String>) -> Option<Self> {
        let (program, words) = arguments.split_first()?;
        Path::new(program).file_name().filter(|name| *name == "docker-compose")?;
        if words == ["docker-cli-plugin-metadata"] {
            let metadata = json!({
                "SchemaVersion": "0.1.0",
                "Vendor": "Skein",
                "Version": format!("v{INTERFACE_VERSION}"),
                "ShortDescription": "Run Compose projects on a Skein cluster",
            });
            return Some(Self::Metadata(metadata.to_string()));
        }
        // A plugin receives all of Docker's arguments. An option such as -H is then rejected instead of being ignored.
        let is_plugin = environment.contains_key(PLUGIN_VARIABLE) && words.contains(&"compose".into());
        let start = if is_plugin { &["skein"][..] } else { &["skein", "compose"] };
        Some(Self::Command(start.iter().map(OsString::from).chain(words.iter().cloned()).collect()))
    }
}

/// Rejects a command that is meant for another machine's Docker, because it would change this machine's cluster.
pub fn check_local_engine(environment: &BTreeMap<String, String>) -> Result<(), String> {
    let variable = |name| environment.get(name).filter(|value| !value.is_empty()).cloned();
    // In Docker's order of precedence.
    let (engine, remedy) = match (variable("DOCKER_HOST"), variable("DOCKER_CONTEXT")) {
        (Some(host), _) => (Some(host).filter(|host| !host.starts_with("unix:")), "unset DOCKER_HOST"),
        (None, Some(context)) => (Some(context), "unset DOCKER_CONTEXT"),
        (None, None) => (docker_setting(environment, "currentContext"), "docker context use default"),
    };
    let Some(engine) = engine.filter(|name| name != "default") else { return Ok(()) };
    Err(format!(
        "Docker uses {engine}, but this docker-compose is Skein, and would use the cluster on this machine\n\
         next: {remedy}, or select a cluster with skein login"
    ))
}

/// A value in the settings file of Docker's CLI.
pub fn docker_setting(environment: &BTreeMap<String, String>, key: &str) -> Option<String> {
    let default = || Some(Path::new(environment.get("HOME")?).join(".docker"));
    let directory = environment.get("DOCKER_CONFIG").map(Into::into).or_else(default)?;
    let settings: Value = serde_json::from_slice(&fs::read(directory.join("config.json")).ok()?).ok()?;
    settings[key].as_str().filter(|value| !value.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &str) -> BTreeMap<String, String> {
        let pairs = pairs.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn only_the_name_docker_compose_changes_the_command_line() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(OsString::from));
        let plugin = format!("{PLUGIN_VARIABLE}=docker");
        for (line, environment, expected) in [
            ("/usr/bin/skein compose up", &*plugin, None),
            ("/bin/docker-compose -p compose up", "", Some("skein compose -p compose up")),
            ("docker-compose -H tcp://far compose up", &plugin, Some("skein -H tcp://far compose up")),
            ("docker-compose up", &plugin, Some("skein compose up")),
        ] {
            let expected = expected.map(|line| DockerComposeCall::Command(words(line)));
            assert_eq!(DockerComposeCall::of(&words(line), &variables(environment)), expected, "{line}");
        }
    }

    #[test]
    fn only_a_remote_engine_is_rejected() {
        for (environment, is_local) in [
            ("DOCKER_HOST= DOCKER_CONTEXT=default", true),
            ("DOCKER_HOST=unix:///run/docker.sock", true),
            ("DOCKER_HOST=ssh://production", false),
            ("DOCKER_CONTEXT=production", false),
        ] {
            assert_eq!(check_local_engine(&variables(environment)).is_ok(), is_local, "{environment}");
        }
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("config.json"), r#"{"currentContext": "production"}"#).unwrap();
        let mut environment =
            BTreeMap::from([("DOCKER_CONFIG".to_owned(), directory.path().display().to_string())]);
        assert!(
            check_local_engine(&environment).is_err_and(|error| error.contains("docker context use default"))
        );
        environment.extend(variables("DOCKER_CONTEXT=default"));
        assert_eq!(check_local_engine(&environment), Ok(()));
    }
}
