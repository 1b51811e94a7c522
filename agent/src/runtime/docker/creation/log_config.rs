//! Where a container's output is logged, and how much of it the node retains.
//!
//! The engine has its own defaults (`log-driver` and `log-opts` in `daemon.json`), which apply unless a service
//! overrides them. No API call returns those options, so they are read from a container that is created without any
//! settings, never started, and removed immediately.
//!
//! Invariant: the user's settings apply, whether they come from the service or from the engine's configuration. If
//! neither limits the size of a log file, the agent does.
//!
//! See `logs` for reading the output.

use std::{collections::HashMap, sync::Arc};

use bollard::{
    models::{ContainerCreateBody, HostConfigLogConfig},
    query_parameters::{CreateContainerOptions, RemoveContainerOptions},
};
use skein_common::service::LoggingConfig;
use tokio::sync::Mutex;

use crate::runtime::docker::{call_error::CallError, connection::EngineConnection};

/// The only driver without a default size limit.
const UNLIMITED_DRIVER: &str = "json-file";
const MAX_SIZE: &str = "max-size";
const MAX_FILE: &str = "max-file";
/// The log size limit if no other is configured.
const DEFAULT_MAX_SIZE: &str = "10m";
const DEFAULT_MAX_FILE: &str = "3";

/// The engine's default logging configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DefaultLog {
    driver: String,
    is_limited: bool,
}

/// The cached default of the currently running engine. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct DefaultLogCache(Arc<Mutex<Option<(u64, DefaultLog)>>>);

impl DefaultLogCache {
    /// `image`: any image that is on the node.
    pub(crate) async fn find(
        &self,
        connection: &EngineConnection,
        image: Option<String>,
    ) -> Result<DefaultLog, CallError> {
        let mut known = self.0.lock().await;
        let engine = connection.generation();
        if let Some((_, default)) = known.as_ref().filter(|(of, _)| *of == engine) {
            return Ok(default.clone());
        }
        // Without our labels and name, the container belongs to no instance, so its removal is not reported.
        let cmd = Some(vec!["true".to_owned()]);
        let body = ContainerCreateBody { image, cmd, ..ContainerCreateBody::default() };
        let config = connection
            .call(connection.limits.change, |docker| async move {
                let id = docker.create_container(None::<CreateContainerOptions>, body).await?.id;
                let made = docker.inspect_container(&id, None).await;
                let force =
                    RemoveContainerOptions { v: true, force: true, ..RemoveContainerOptions::default() };
                docker.remove_container(&id, Some(force)).await?;
                Ok(made?.host_config.and_then(|config| config.log_config))
            })
            .await?
            .unwrap_or_default();
        let options = config.config.unwrap_or_default();
        let default =
            DefaultLog { driver: config.typ.unwrap_or_default(), is_limited: options.contains_key(MAX_SIZE) };
        *known = Some((engine, default.clone()));
        Ok(default)
    }
}

/// Returns the setting for the engine; `None` = the engine's default.
pub(crate) fn config(logging: Option<&LoggingConfig>, default: &DefaultLog) -> Option<HostConfigLogConfig> {
    let driver = logging.map(|logging| logging.driver.as_str()).filter(|driver| !driver.is_empty());
    let mut options: HashMap<String, String> =
        logging.map(|logging| logging.options.clone().into_iter().collect()).unwrap_or_default();
    let effective = driver.unwrap_or(&default.driver);
    // The engine adds its own options to those of a container with the same driver.
    let is_limited = options.contains_key(MAX_SIZE) || (default.is_limited && effective == default.driver);
    if effective == UNLIMITED_DRIVER && !is_limited {
        options.insert(MAX_SIZE.to_owned(), DEFAULT_MAX_SIZE.to_owned());
        options.entry(MAX_FILE.to_owned()).or_insert_with(|| DEFAULT_MAX_FILE.to_owned());
    }
    if driver.is_none() && options.is_empty() {
        return None;
    }
    Some(HostConfigLogConfig { typ: Some(effective.to_owned()), config: Some(options) })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn logging(driver: &str, options: &[(&str, &str)]) -> LoggingConfig {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        LoggingConfig { driver: driver.to_owned(), options: options.collect() }
    }

    #[test]
    fn log_size_is_limited_unless_configured_otherwise() {
        let engine = |driver: &str, is_limited| DefaultLog { driver: driver.to_owned(), is_limited };
        let (plain, limited, local) =
            (engine("json-file", false), engine("json-file", true), engine("local", false));
        let ours = [("max-file", "3"), ("max-size", "10m")];
        for (default, given, expected) in [
            (&plain, None, Some(("json-file", ours.to_vec()))),
            (&limited, None, None),
            (&local, None, None),
            (
                &plain,
                Some(logging("", &[("tag", "x")])),
                Some(("json-file", [&ours[..], &[("tag", "x")]].concat())),
            ),
            (&limited, Some(logging("", &[("tag", "x")])), Some(("json-file", vec![("tag", "x")]))),
            (&local, Some(logging("", &[("tag", "x")])), Some(("local", vec![("tag", "x")]))),
            (
                &plain,
                Some(logging("json-file", &[("max-size", "1g")])),
                Some(("json-file", vec![("max-size", "1g")])),
            ),
            (&limited, Some(logging("json-file", &[])), Some(("json-file", vec![]))),
            (&local, Some(logging("json-file", &[])), Some(("json-file", ours.to_vec()))),
            (&plain, Some(logging("fluentd", &[("tag", "x")])), Some(("fluentd", vec![("tag", "x")]))),
        ] {
            let made = config(given.as_ref(), default);
            let options: Option<BTreeMap<_, _>> =
                made.as_ref().map(|made| made.config.clone().unwrap_or_default().into_iter().collect());
            let made = made.as_ref().zip(options.as_ref()).map(|(made, options)| {
                let options = options.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                (made.typ.as_deref().unwrap_or_default(), options.collect::<Vec<_>>())
            });
            assert_eq!(made, expected, "{given:?} where the engine has {default:?}");
        }
    }
}
