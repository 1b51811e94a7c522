//! `skein cluster config`: shows and changes the settings of the cluster, and marks those that differ from the
//! defaults.
//!
//! Invariant: one table defines how each key is read, written and shown. The masters validate the values.

use std::time::Duration;

use serde_json::Value;
use skein_common::{Timestamp, cluster::NetworkMode};
use skein_compose::diagnostic::suggest;
use skein_output::{Column, OutputFormat, TableRow, column, json, text};
use skein_proto::{
    convert::{duration_from_wire, duration_to_wire},
    v1::{
        ClusterConfig, GetClusterConfigResponse, MonitoringConfig, NetworkingConfig, RebalanceConfig,
        Sampling, SchedulingConfig, ScoreWeights, Strategy,
    },
};

use crate::{app::App, failure::Failure};

/// Show or change cluster settings
///
/// Unset settings use their default values.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster config
  skein cluster config --set scheduling.rebalance.enabled=true
  skein cluster config --set scheduling.strategy=binpack
  skein cluster config --set monitoring.sampling=random
  skein cluster config --unset scheduling.strategy

Keys (skein cluster config shows their current values):
  scheduling.strategy                    default placement strategy: spread, binpack or balanced
  scheduling.weights.priority            weight of priority in the score
  scheduling.weights.constraints         weight of placement preferences
  scheduling.weights.resources           weight of free resources
  scheduling.weights.utilisation         weight of measured usage
  scheduling.preemption_gap              minimum priority difference required for preemption
  scheduling.rebalance.enabled           rebalance periodically and when a node joins or rejoins
  scheduling.rebalance.interval          interval between periodic rebalances
  scheduling.rebalance.min_gain_percent  minimum improvement required to move an instance
  scheduling.rebalance.max_moves         maximum number of concurrent moves
  networking.service_addresses           address range for service virtual IPs
  networking.instance_addresses          address ranges for instances, separated by commas
  networking.encryption                  encryption of routed traffic between nodes: on or off
  networking.mode                        read-only: see skein network switch
  containers.host_access                 allow privileged, devices, security_opt, pid and ipc
  monitoring.interval                    sampling interval, 1s to 30s
  monitoring.sampling                    periodic or random
  acme.agree                             accept the certificate authority's terms, for tls: auto
  acme.email                             contact address of the ACME account
  acme.directory                         URL of the ACME server
  acme.ca                                config containing the CA certificate of a private server
  acme.dns_provider                      executable that sets DNS records, for wildcards
  acme.dns_secret                        secret that the DNS provider receives
  acme.dns_only                          validate all hosts through the DNS provider
  console.host                           host name of the web console
  console.certificate                    secret containing its certificate and key, or auto
  volume_backups.location                directory shared by all nodes, or s3://BUCKET/PREFIX
  volume_backups.password_secret         secret containing the backup password
  volume_backups.s3_endpoint             S3 endpoint URL
  volume_backups.s3_region               region of the bucket
  volume_backups.s3_secret               secret containing ACCESS_KEY_ID:SECRET_ACCESS_KEY")]
pub struct ClusterConfigArgs {
    /// Set a value; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Reset a setting to its default; can be repeated
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<String>,
}

struct SettingKey {
    name: &'static str,
    read: fn(&ClusterConfig) -> Option<String>,
    /// `None` resets the setting to its default.
    write: fn(&mut ClusterConfig, Option<&str>) -> Result<(), String>,
}

/// Defines a setting below the scheduling weights.
macro_rules! weight {
    ($name:literal, $field:ident) => {
        SettingKey {
            name: $name,
            read: |config| {
                let weights = config.scheduling.as_ref()?.weights.as_ref()?;
                Some(weights.$field.clone()).filter(|text| !text.is_empty())
            },
            write: |config, text| {
                let weights = scheduling(config).weights.get_or_insert_with(ScoreWeights::default);
                weights.$field = text.unwrap_or_default().to_owned();
                Ok(())
            },
        }
    };
}

/// Defines a rebalance setting.
macro_rules! rebalance {
    ($name:literal, $field:ident) => {
        SettingKey {
            name: $name,
            read: |config| Some(config.scheduling.as_ref()?.rebalance.as_ref()?.$field?.to_string()),
            write: |config, text| {
                rebalancing(config).$field = parsed(text)?;
                Ok(())
            },
        }
    };
}

/// Defines a setting that is a string, or an optional value, directly below its section.
macro_rules! setting {
    ($section:ident.$field:ident) => {
        SettingKey {
            name: concat!(stringify!($section), ".", stringify!($field)),
            read: |config| Some(config.$section.as_ref()?.$field.clone()).filter(|text| !text.is_empty()),
            write: |config, text| {
                config.$section.get_or_insert_default().$field = text.unwrap_or_default().to_owned();
                Ok(())
            },
        }
    };
    (optional $section:ident.$field:ident) => {
        SettingKey {
            name: concat!(stringify!($section), ".", stringify!($field)),
            read: |config| Some(config.$section.as_ref()?.$field?.to_string()),
            write: |config, text| {
                config.$section.get_or_insert_default().$field = parsed(text)?;
                Ok(())
            },
        }
    };
}

const KEYS: &[SettingKey] = &[
    SettingKey { name: "scheduling.strategy", read: read_strategy, write: write_strategy },
    weight!("scheduling.weights.priority", priority),
    weight!("scheduling.weights.resources", resources),
    weight!("scheduling.weights.constraints", constraints),
    weight!("scheduling.weights.utilisation", utilisation),
    SettingKey {
        name: "scheduling.preemption_gap",
        read: |config| Some(config.scheduling.as_ref()?.preemption_gap?.to_string()),
        write: |config, text| {
            scheduling(config).preemption_gap = parsed(text)?;
            Ok(())
        },
    },
    rebalance!("scheduling.rebalance.enabled", enabled),
    SettingKey { name: "scheduling.rebalance.interval", read: read_interval, write: write_interval },
    rebalance!("scheduling.rebalance.min_gain_percent", min_gain_percent),
    rebalance!("scheduling.rebalance.max_moves", max_moves),
    SettingKey {
        name: "networking.service_addresses",
        read: |config| {
            Some(config.networking.as_ref()?.service_addresses.clone()).filter(|text| !text.is_empty())
        },
        write: |config, text| {
            networking(config).service_addresses = text.unwrap_or_default().to_owned();
            Ok(())
        },
    },
    SettingKey {
        name: "networking.instance_addresses",
        read: |config| {
            Some(config.networking.as_ref()?.instance_addresses.join(",")).filter(|text| !text.is_empty())
        },
        write: |config, text| {
            let ranges = text.into_iter().flat_map(|text| text.split(','));
            networking(config).instance_addresses = ranges.map(|range| range.trim().to_owned()).collect();
            Ok(())
        },
    },
    SettingKey {
        name: "networking.encryption",
        read: |config| Some(if config.networking.as_ref()?.encryption? { "on" } else { "off" }.to_owned()),
        write: |config, text| {
            networking(config).encryption = match text {
                None => None,
                Some("on" | "true") => Some(true),
                Some("off" | "false") => Some(false),
                Some(other) => return Err(format!("{other:?}: use on or off")),
            };
            Ok(())
        },
    },
    SettingKey {
        name: "networking.mode",
        read: |config| Some(Option::<NetworkMode>::from(config.networking.as_ref()?.mode())?.to_string()),
        write: |_, _| Err("change it with skein network switch, which checks each step".to_owned()),
    },
    SettingKey {
        name: "containers.host_access",
        read: |config| Some(config.containers?.host_access?.to_string()),
        write: |config, text| {
            config.containers.get_or_insert_default().host_access = parsed(text)?;
            Ok(())
        },
    },
    SettingKey {
        name: "monitoring.interval",
        read: |config| Some(shown(config.monitoring?.interval?)),
        write: |config, text| {
            monitoring(config).interval = duration(text)?;
            Ok(())
        },
    },
    SettingKey { name: "monitoring.sampling", read: read_sampling, write: write_sampling },
    setting!(optional acme.agree),
    setting!(acme.email),
    setting!(acme.directory),
    setting!(acme.ca),
    setting!(acme.dns_provider),
    setting!(acme.dns_secret),
    setting!(optional acme.dns_only),
    setting!(console.host),
    setting!(console.certificate),
    setting!(volume_backups.location),
    setting!(volume_backups.password_secret),
    setting!(volume_backups.s3_endpoint),
    setting!(volume_backups.s3_region),
    setting!(volume_backups.s3_secret),
];

fn scheduling(config: &mut ClusterConfig) -> &mut SchedulingConfig {
    config.scheduling.get_or_insert_with(SchedulingConfig::default)
}

fn rebalancing(config: &mut ClusterConfig) -> &mut RebalanceConfig {
    scheduling(config).rebalance.get_or_insert_with(RebalanceConfig::default)
}

fn networking(config: &mut ClusterConfig) -> &mut NetworkingConfig {
    config.networking.get_or_insert_with(NetworkingConfig::default)
}

fn monitoring(config: &mut ClusterConfig) -> &mut MonitoringConfig {
    config.monitoring.get_or_insert_with(MonitoringConfig::default)
}

fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(text: Option<&str>) -> Result<Option<T>, String> {
    text.map(|text| text.parse().map_err(|error: T::Err| format!("{text:?}: {error}"))).transpose()
}

fn read_strategy(config: &ClusterConfig) -> Option<String> {
    let strategy = config.scheduling.as_ref()?.strategy();
    let word = text::enum_word(strategy.as_str_name(), "STRATEGY_").to_lowercase();
    (strategy != Strategy::Unspecified).then_some(word)
}

fn write_strategy(config: &mut ClusterConfig, text: Option<&str>) -> Result<(), String> {
    let strategy = match text {
        None => Strategy::Unspecified,
        Some("spread") => Strategy::Spread,
        Some("binpack") => Strategy::Binpack,
        Some("balanced") => Strategy::Balanced,
        Some(other) => return Err(format!("unknown strategy {other:?}: use spread, binpack or balanced")),
    };
    scheduling(config).set_strategy(strategy);
    Ok(())
}

fn read_sampling(config: &ClusterConfig) -> Option<String> {
    let sampling = config.monitoring?.sampling();
    let word = text::enum_word(sampling.as_str_name(), "SAMPLING_").to_lowercase();
    (sampling != Sampling::Unspecified).then_some(word)
}

fn write_sampling(config: &mut ClusterConfig, text: Option<&str>) -> Result<(), String> {
    let sampling: Option<skein_common::monitoring::SamplingMode> = parsed(text)?;
    monitoring(config).set_sampling(sampling.map_or(Sampling::Unspecified, Sampling::from));
    Ok(())
}

fn read_interval(config: &ClusterConfig) -> Option<String> {
    Some(shown(config.scheduling.as_ref()?.rebalance.as_ref()?.interval?))
}

fn write_interval(config: &mut ClusterConfig, text: Option<&str>) -> Result<(), String> {
    rebalancing(config).interval = duration(text)?;
    Ok(())
}

fn shown(wire: prost_types::Duration) -> String {
    let duration = duration_from_wire("interval", wire).unwrap_or_default();
    text::exact_duration(duration)
}

fn duration(text: Option<&str>) -> Result<Option<prost_types::Duration>, String> {
    let parse = |text| humantime::parse_duration(text).map_err(|error| format!("{text:?}: {error}"));
    let duration: Option<Duration> = text.map(parse).transpose()?;
    Ok(duration.map(duration_to_wire))
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, args: &ClusterConfigArgs) -> Result<(), Failure> {
    let known = app.api.cluster_config().await?;
    if args.set.is_empty() && args.unset.is_empty() {
        return show(app, &known);
    }
    let config = changed(known.config.clone().unwrap_or_default(), args)?;
    let answer = app.api.set_cluster_config(config, &known.etag).await?;
    let now = GetClusterConfigResponse {
        config: answer.config,
        effective: answer.effective,
        etag: answer.etag,
        rebalance: known.rebalance,
    };
    show(app, &now)
}

fn changed(mut config: ClusterConfig, args: &ClusterConfigArgs) -> Result<ClusterConfig, Failure> {
    let usage = |text: String| Failure::Usage(text);
    for pair in &args.set {
        let (name, value) = pair.split_once('=').ok_or_else(|| {
            usage(format!("--set {pair}: expected KEY=VALUE; --unset KEY restores the default"))
        })?;
        (key(name)?.write)(&mut config, Some(value)).map_err(|why| usage(format!("{name}: {why}")))?;
    }
    for name in &args.unset {
        (key(name)?.write)(&mut config, None).map_err(|why| usage(format!("{name}: {why}")))?;
    }
    Ok(config)
}

fn key(name: &str) -> Result<&'static SettingKey, Failure> {
    KEYS.iter().find(|key| key.name == name).ok_or_else(|| {
        let known: Vec<_> = KEYS.iter().map(|key| key.name).collect();
        let meant = suggest::did_you_mean(name, known.iter().copied());
        let meant = meant.unwrap_or_else(|| format!("valid settings are {}", known.join(", ")));
        Failure::Usage(format!("unknown setting {name}\n{meant}"))
    })
}

fn show(app: &App, known: &GetClusterConfigResponse) -> Result<(), Failure> {
    if matches!(app.format, OutputFormat::Json | OutputFormat::Yaml) {
        return app.print_one(&ClusterConfigOutput(known.clone()));
    }
    let (set, effective) =
        (known.config.clone().unwrap_or_default(), known.effective.clone().unwrap_or_default());
    let settings = KEYS.iter().map(|key| SettingRow {
        name: key.name,
        value: (key.read)(&effective).unwrap_or_default(),
        is_set: (key.read)(&set).is_some(),
    });
    app.print_list(&settings.collect::<Vec<_>>())
}

struct ClusterConfigOutput(GetClusterConfigResponse);

impl TableRow for ClusterConfigOutput {
    const COLUMNS: &'static [Column] = &[];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        Vec::new()
    }

    fn name(&self) -> String {
        self.0.etag.clone()
    }

    fn json(&self) -> Value {
        json::of_message("GetClusterConfigResponse", &self.0)
    }
}

struct SettingRow {
    name: &'static str,
    value: String,
    is_set: bool,
}

impl TableRow for SettingRow {
    const COLUMNS: &'static [Column] = &[column("KEY"), column("VALUE"), column("FROM")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let from = if self.is_set { "set" } else { "default" };
        vec![self.name.to_owned(), self.value.clone(), from.to_owned()]
    }

    fn name(&self) -> String {
        format!("{}={}", self.name, self.value)
    }

    fn json(&self) -> Value {
        Value::String(TableRow::name(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_round_trips() {
        let texts = [
            "binpack",
            "5",
            "2.5",
            "7",
            "0.1",
            "20",
            "true",
            "2m",
            "15",
            "3",
            "10.0.0.0/8",
            "10.1.0.0/16,10.2.0.0/16",
            "off",
            "true",
            "5s",
            "random",
            "true",
            "a@b.example",
            "https://ca.test/dir",
            "ca",
            "dns",
            "token",
            "false",
            "console.example",
            "auto",
            "/backup",
            "a",
            "b",
            "c",
            "d",
        ];
        let writable = KEYS.iter().filter(|key| key.name != "networking.mode");
        assert_eq!(texts.len(), writable.clone().count());
        for (key, text) in writable.zip(texts) {
            let mut config = ClusterConfig::default();
            assert_eq!((key.read)(&config), None, "{}", key.name);
            (key.write)(&mut config, Some(text)).unwrap();
            assert_eq!((key.read)(&config).as_deref(), Some(text), "{}", key.name);
            (key.write)(&mut config, None).unwrap();
            assert_eq!((key.read)(&config), None, "{}", key.name);
        }
    }

    #[test]
    fn invalid_settings_are_usage_errors() {
        for (set, unset) in [
            ("scheduling.strategy=tight", ""),
            ("scheduling.rebalance.enabled=yes", ""),
            ("scheduling.rebalance.interval=soon", ""),
            ("scheduling.preemption_gap", ""),
            ("networking.mode=routed", ""),
            ("colour=red", ""),
            ("", "colour"),
        ] {
            let list = |text: &str| if text.is_empty() { vec![] } else { vec![text.to_owned()] };
            let args = ClusterConfigArgs { set: list(set), unset: list(unset) };
            assert!(
                matches!(changed(ClusterConfig::default(), &args), Err(Failure::Usage(_))),
                "{set}{unset}"
            );
        }
    }
}
