//! `skein cluster config`: shows and changes the settings of the cluster, and marks those that differ from the
//! defaults.
//!
//! Invariant: the keys are the fields of `ClusterConfig` in the API. The masters validate the values.

use std::error::Error;

use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value as Setting,
};
use serde_json::Value;
use skein_common::{cluster::VolumeBackupConfig, resources::amount::parse_bytes};
use skein_compose::diagnostic::suggest;
use skein_output::{TableRow, columns, json, text};
use skein_proto::{
    convert::{duration_from_wire, duration_to_wire},
    v1::{ClusterConfig, GetClusterConfigResponse},
};

use crate::{
    app::App,
    failure::{Failure, Result},
};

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
  sizing.enabled                         place and move instances, and add nodes, by measured load
  sizing.heal_spread                     spread out replicas that share a node
  networking.service_addresses           address range for service virtual IPs
  networking.instance_addresses          address ranges for instances, separated by commas
  networking.encryption                  encryption of routed traffic between nodes: on or off
  networking.mtu                         MTU of the network between the nodes
  networking.route_keys_on_disk          keep HTTPS working after a boot without masters
  networking.mode                        read-only: see skein network switch
  api.public_addresses                   HOST:PORT,... of the masters, for access through NAT
  pools.max_hourly_cost                  limit on the hourly cost of all node pools together
  traffic.leave_delay                    time for load balancers to notice that /ready fails
  maintenance.schedule                   cron expression that starts a window for required reboots
  maintenance.time_zone                  time zone of the schedule
  maintenance.window                     length of the window
  maintenance.allow_interruption         let scheduled reboots interrupt services and the quorum
  maintenance.settle_time                how long services must be healthy between two reboots
  containers.host_access                 allow privileged, devices, security_opt, pid and ipc
  compose.fail_on_unhealthy_dependency   let compose up fail instead of waiting for a recovery
  monitoring.interval                    sampling interval, 1s to 30s
  monitoring.sampling                    periodic or random
  monitoring.keep                        how long masters store metrics; 0s stores none
  monitoring.agent_port                  port on which all agents serve /metrics for Prometheus
  logs.keep                              how long logs outlive their containers; 0s keeps none
  logs.max_size                          disk space for those logs on each node, such as 500M
  acme.agree                             accept the certificate authority's terms, for tls: auto
  acme.email                             contact address of the ACME account
  acme.directory                         URL of the ACME server
  acme.ca                                config containing the CA certificate of a private server
  acme.dns_provider                      executable that sets DNS records, for wildcards
  acme.dns_secret                        secret that the DNS provider receives
  acme.dns_only                          validate all hosts through the DNS provider
  console.host                           host name of the web console
  console.certificate                    secret containing its certificate and key, or auto
  entry_point.provider                   moves DNS records or an address to the ready nodes
  entry_point.names                      DNS names or floating addresses that it may change
  entry_point.options                    KEY=VALUE,... for the provider
  entry_point.secret                     secret that the provider receives
  entry_point.ttl                        TTL of the records
  entry_point.private                    publish the nodes' private addresses
  volume_backups.location                cluster, a shared directory, or s3://BUCKET/PREFIX
  volume_backups.keep_in_cluster         also keep backups in the cluster, and send its state along
  volume_backups.former_locations        earlier locations that restores still read
  volume_backups.schedule                when all data is backed up, or off
  volume_backups.drill                   when each stack has a restore drill, or off
  volume_backups.max_pause_seconds       longest freeze of a service for such a backup
  volume_backups.password_secret         secret containing the backup password
  volume_backups.s3_endpoint             S3 endpoint URL
  volume_backups.disk_percent            share of a node's disk for the location cluster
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

/// Shown as `on` or `off`.
const ENCRYPTION: &str = "networking.encryption";
const MODE: &str = "networking.mode";
const DURATION: &str = "google.protobuf.Duration";

/// A field of `ClusterConfig`, at any depth.
struct SettingKey {
    name: String,
    sections: Vec<FieldDescriptor>,
    field: FieldDescriptor,
}

fn keys(message: &MessageDescriptor, sections: &[FieldDescriptor]) -> Vec<SettingKey> {
    let below = |field: FieldDescriptor| {
        let path = [sections, std::slice::from_ref(&field)].concat();
        match field.kind() {
            Kind::Message(section) if section.full_name() != DURATION => keys(&section, &path),
            _ => {
                let name = path.iter().map(FieldDescriptor::name).collect::<Vec<_>>().join(".");
                vec![SettingKey { name, sections: sections.to_vec(), field }]
            }
        }
    };
    message.fields().flat_map(below).collect()
}

impl SettingKey {
    fn read(&self, config: &DynamicMessage) -> Option<String> {
        let section = self
            .sections
            .iter()
            .try_fold(config.clone(), |outer, field| outer.get_field(field).as_message().cloned())?;
        let value = section.has_field(&self.field).then(|| section.get_field(&self.field))?;
        Some(match &*value {
            Setting::Bool(is_on) if self.name == ENCRYPTION => if *is_on { "on" } else { "off" }.to_owned(),
            Setting::Bool(flag) => flag.to_string(),
            Setting::U32(number) => number.to_string(),
            Setting::U64(size) => exact_size(*size),
            Setting::EnumNumber(number) => self.choices().into_iter().find(|(_, value)| value == number)?.0,
            Setting::List(items) => items.iter().filter_map(Setting::as_str).collect::<Vec<_>>().join(","),
            Setting::Message(wire) => {
                text::exact_duration(duration_from_wire("", wire.transcode_to().ok()?).ok()?)
            }
            other => other.as_str()?.to_owned(),
        })
    }

    /// `None` resets the setting to its default.
    fn write(&self, config: &mut DynamicMessage, text: Option<&str>) -> Result<(), Box<dyn Error>> {
        if self.name == MODE {
            return Err("change it with skein network switch, which checks each step".into());
        }
        // The masters keep a schedule that an update omits.
        let text =
            text.or((self.name == "volume_backups.schedule").then_some(VolumeBackupConfig::DEFAULT_SCHEDULE));
        let section =
            self.sections.iter().try_fold(config, |outer, field| outer.get_field_mut(field).as_message_mut());
        let section = section.ok_or("is not a setting")?;
        match text {
            Some(text) => section
                .try_set_field(&self.field, self.parse(text).map_err(|why| format!("{text:?}: {why}"))?)?,
            None => section.clear_field(&self.field),
        }
        Ok(())
    }

    fn parse(&self, text: &str) -> Result<Setting, Box<dyn Error>> {
        Ok(match self.field.kind() {
            Kind::Bool => Setting::Bool(match text {
                "true" | "on" => true,
                "false" | "off" => false,
                _ => return Err("use true or false, or on or off".into()),
            }),
            Kind::Uint32 => Setting::U32(text.parse()?),
            // Only sizes have 64 bits.
            Kind::Uint64 => Setting::U64(parse_bytes(text)?),
            Kind::Enum(_) => {
                let (words, numbers): (Vec<_>, Vec<_>) = self.choices().into_iter().unzip();
                let position = words.iter().position(|word| word == text);
                Setting::EnumNumber(
                    numbers[position.ok_or_else(|| format!("use one of {}", words.join(", ")))?],
                )
            }
            Kind::Message(duration) => {
                let mut wire = DynamicMessage::new(duration);
                wire.transcode_from(&duration_to_wire(humantime::parse_duration(text)?))?;
                Setting::Message(wire)
            }
            _ if self.field.is_list() => {
                Setting::List(text.split(',').map(|item| Setting::String(item.trim().to_owned())).collect())
            }
            _ => Setting::String(text.to_owned()),
        })
    }

    /// The values of an enum, such as `host-ports` for `NETWORK_MODE_HOST_PORTS`.
    fn choices(&self) -> Vec<(String, i32)> {
        let Kind::Enum(values) = self.field.kind() else { return Vec::new() };
        let prefix = values.default_value().name().replace("UNSPECIFIED", "");
        let word = |name: &str| name.trim_start_matches(&prefix).to_lowercase().replace('_', "-");
        values
            .values()
            .filter(|value| value.number() != 0)
            .map(|value| (word(value.name()), value.number()))
            .collect()
    }
}

fn exact_size(bytes: u64) -> String {
    let rounded = text::bytes(bytes);
    if parse_bytes(&rounded) == Ok(bytes) { rounded } else { bytes.to_string() }
}

fn reflect(config: Option<&ClusterConfig>) -> Result<DynamicMessage> {
    let bytes = config.map(Message::encode_to_vec).unwrap_or_default();
    json::dynamic("ClusterConfig", &bytes).ok_or_else(|| failed!("failed to read the settings"))
}

pub async fn run(app: &App, args: &ClusterConfigArgs) -> Result<()> {
    let known = app.api.cluster_config().await?;
    if args.set.is_empty() && args.unset.is_empty() {
        return show(app, &known);
    }
    let config = changed(known.config.as_ref(), args)?;
    let sent = reflect(Some(&config))?;
    let answer = app.api.set_cluster_config(config, &known.etag).await?;
    // The masters cannot tell this from a request that merely omits the setting.
    let stored = reflect(answer.config.as_ref())?;
    for key in keys(&stored.descriptor(), &[]).iter().filter(|key| args.unset.contains(&key.name)) {
        if let (None, Some(value)) = (key.read(&sent), key.read(&stored)) {
            let name = &key.name;
            app.warn(&format!("{name} stays {value}: change it with --set {name}=VALUE"));
        }
    }
    let now = GetClusterConfigResponse {
        config: answer.config,
        effective: answer.effective,
        etag: answer.etag,
        rebalance: known.rebalance,
    };
    show(app, &now)
}

fn changed(config: Option<&ClusterConfig>, args: &ClusterConfigArgs) -> Result<ClusterConfig> {
    let mut config = reflect(config)?;
    let keys = keys(&config.descriptor(), &[]);
    let mut write =
        |name: &str, text| key(&keys, name)?.write(&mut config, text).map_err(|why| usage!("{name}: {why}"));
    for pair in &args.set {
        let (name, value) = pair
            .split_once('=')
            .ok_or_else(|| usage!("--set {pair}: expected KEY=VALUE; --unset KEY restores the default"))?;
        write(name, Some(value))?;
    }
    args.unset.iter().try_for_each(|name| write(name, None))?;
    config.transcode_to().map_err(|error| Failure::Failed(error.to_string()))
}

fn key<'a>(keys: &'a [SettingKey], name: &str) -> Result<&'a SettingKey> {
    keys.iter().find(|key| key.name == name).ok_or_else(|| {
        let known: Vec<_> = keys.iter().map(|key| key.name.as_str()).collect();
        let meant = suggest::did_you_mean(name, known.iter().copied());
        let meant = meant.unwrap_or_else(|| format!("valid settings are {}", known.join(", ")));
        usage!("unknown setting {name}\n{meant}")
    })
}

fn show(app: &App, known: &GetClusterConfigResponse) -> Result<()> {
    if app.is_json_or_yaml() {
        return app.print_message("GetClusterConfigResponse", known);
    }
    let (set, effective) = (reflect(known.config.as_ref())?, reflect(known.effective.as_ref())?);
    let settings = keys(&set.descriptor(), &[]).into_iter().map(|key| SettingRow {
        value: key.read(&effective).unwrap_or_default(),
        is_set: key.read(&set).is_some(),
        name: key.name,
    });
    app.print_list(&settings.collect::<Vec<_>>())
}

struct SettingRow {
    name: String,
    value: String,
    is_set: bool,
}

impl TableRow for SettingRow {
    columns!(|row, _| {
        let from = if row.is_set { "set" } else { "default" };
        [column("KEY", row.name.clone()), column("VALUE", row.value.clone()), column("FROM", from.to_owned())]
    });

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
    fn every_setting_is_documented_and_round_trips() {
        let help = <ClusterConfigArgs as clap::Args>::augment_args(clap::Command::new("config"))
            .get_after_help()
            .unwrap()
            .to_string();
        let mut config = reflect(None).unwrap();
        for key in keys(&config.descriptor(), &[]).iter().filter(|key| key.name != MODE) {
            assert!(help.contains(&format!("\n  {} ", key.name)), "{}", key.name);
            let text = match key.field.kind() {
                Kind::Bool if key.name == ENCRYPTION => "off",
                Kind::Bool => "false",
                Kind::Enum(_) if key.name == "scheduling.strategy" => "binpack",
                Kind::Enum(_) => "random",
                Kind::Message(_) => "2m",
                Kind::String => "a,b",
                Kind::Uint64 => "500M",
                _ => "0",
            };
            for text in [Some(text), None] {
                key.write(&mut config, text).unwrap();
                let sent = reflect(Some(&config.transcode_to().unwrap())).unwrap();
                // An omitted schedule would keep the current one.
                let expected = text.or((key.name == "volume_backups.schedule").then_some("@hourly"));
                assert_eq!(key.read(&sent).as_deref(), expected, "{}", key.name);
            }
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
            assert!(matches!(changed(None, &args), Err(Failure::Usage(_))), "{set}{unset}");
        }
    }
}
