//! The flags of `skein join` that describe the node. They become settings of its agent.

use skein_common::resources::amount::{parse_bytes, parse_cpu_millis};

use crate::host::unit::PackagedUnit;

#[derive(Debug, clap::Args)]
#[group(conflicts_with = "master_only")]
pub struct NodeArgs {
    /// Node pool that this machine belongs to
    #[arg(long, value_name = "NAME", value_parser = word)]
    pool: Option<String>,
    /// ID of this machine at the pool's provider, if it differs from the name
    #[arg(long, value_name = "ID", requires = "pool", value_parser = word)]
    provider_id: Option<String>,
    /// Node label for placement constraints, such as zone=a; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    label: Vec<String>,
    /// Generic resource, such as gpu=2 or gpu=4:A100; can be repeated
    #[arg(long, value_name = "NAME=COUNT[:MODEL]", value_parser = pair)]
    resource: Vec<String>,
    /// CPU cores to set aside for the system, such as 0.5
    #[arg(long, value_name = "CORES", value_parser = parse_cpu_millis)]
    reserve_cpu: Option<u64>,
    /// Memory to set aside for the system, such as 512MiB
    #[arg(long, value_name = "AMOUNT", value_parser = |text: &str| parse_bytes(text).map(|_| text.to_owned()))]
    reserve_memory: Option<String>,
}

impl NodeArgs {
    /// A setting without a flag keeps its value.
    pub fn configure(&self, agent: &mut PackagedUnit) {
        let cores = self.reserve_cpu.map(|millis| (millis as f64 / 1e3).to_string());
        for (key, value) in [
            ("pool", &self.pool),
            ("provider-id", &self.provider_id),
            ("reserve-cpu", &cores),
            ("reserve-memory", &self.reserve_memory),
        ] {
            if let Some(value) = value {
                agent.settings.set(key, value.as_str());
            }
        }
        for (key, values) in [("labels", &self.label), ("resources", &self.resource)] {
            if !values.is_empty() {
                agent.settings.set(key, values.clone());
            }
        }
    }
}

fn word(text: &str) -> Result<String, &'static str> {
    let is_word = !text.is_empty() && !text.contains(char::is_whitespace);
    is_word.then(|| text.to_owned()).ok_or("must not be empty or contain whitespace")
}

fn pair(text: &str) -> Result<String, &'static str> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|_| text.to_owned())
        .ok_or("expected a name, = and a value")
}
