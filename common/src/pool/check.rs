//! Validates the spec of a pool.

use std::time::Duration;

use super::{HetznerProvider, MAX_POOL_NODES, NodeTemplate, PoolPace, PoolPackage, PoolSpec, ProviderSpec};
use crate::{Violations, placement::constraint::POOL_LABEL, text_forms::is_name};

/// Node names start with the name of their pool.
const MAX_NAME: usize = 40;
const MAX_ARGUMENTS: usize = 64;
const MAX_COST_MILLI: u64 = 1_000_000_000_000;
const LONGEST: Duration = Duration::from_secs(30 * 24 * 3_600);

impl PoolSpec {
    /// All errors, by field path.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        if self.name.len() > MAX_NAME || !is_name(&self.name, "_.-") {
            let text = format!(
                "{:?} is not a valid name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -, \
                 starting with a letter or digit",
                self.name
            );
            found.add("spec.name", text);
        }
        self.check_sizes(&mut found);
        self.provider.check(&self.name, &mut found);
        if let Some(package) = &self.package {
            package.check(&self.provider, &mut found);
        }
        self.template.check(&self.provider, &mut found);
        self.pace.check(&mut found);
        found.check_max("spec.cost_milli", self.cost_milli, MAX_COST_MILLI);
        found
    }

    fn check_sizes(&self, found: &mut Violations) {
        found.check_range("spec.max", self.max, 1..=MAX_POOL_NODES);
        if self.min > self.max {
            found.add("spec.min", format!("{} is greater than max ({})", self.min, self.max));
        }
        let (limits, capacity) = (&self.limits, self.template.capacity);
        for (name, limit, each) in [
            ("cpu_millis", limits.cpu_millis, capacity.cpu_millis),
            ("memory_bytes", limits.memory_bytes, capacity.memory_bytes),
        ] {
            let least = each.saturating_mul(u64::from(self.min.max(1)));
            if let Some(limit) = limit.filter(|limit| *limit < least) {
                let text =
                    format!("{limit} is less than the {least} that the pool needs at its minimum size");
                found.add(format!("spec.limits.{name}"), text);
            }
        }
        for (name, budget) in
            [("added_per_hour", limits.added_per_hour), ("removed_per_hour", limits.removed_per_hour)]
        {
            if budget == Some(0) {
                found.add(format!("spec.limits.{name}"), "must be greater than 0; omit it for no limit");
            }
        }
    }
}

impl ProviderSpec {
    fn check(&self, pool: &str, found: &mut Violations) {
        match self {
            Self::Static => {}
            Self::Hetzner(hetzner) => hetzner.check(pool, found),
            Self::Exec(exec) => {
                for (name, command) in
                    [("create", &exec.create), ("delete", &exec.delete), ("list", &exec.list)]
                {
                    check_command(&format!("spec.provider.exec.{name}"), command, found);
                }
                for name in exec.environment.keys().filter(|name| !is_provider_variable(name)) {
                    let text = format!("{name:?} is not allowed: use a name such as SKEIN_VAR_TOKEN");
                    found.add("spec.provider.exec.environment", text);
                }
            }
            Self::ExternalGrpc(provider) => {
                let port = provider.address.rsplit_once(':').and_then(|(host, port)| {
                    let is_host = !host.is_empty() && !host.contains(['/', ' ']);
                    port.parse::<u16>().ok().filter(|port| is_host && *port != 0)
                });
                if port.is_none() {
                    let text = format!("{:?} must have the form HOST:PORT", provider.address);
                    found.add("spec.provider.external_grpc.address", text);
                }
            }
        }
    }
}

impl HetznerProvider {
    /// Every server has a public address, and Hetzner filters nothing by default.
    pub const NO_FIREWALL: &str = "firewalls is required, or the pool's machines would serve every published \
        port to the internet: create a firewall at Hetzner, list it in the pool's file, and run skein pool apply";

    fn check(&self, pool: &str, found: &mut Violations) {
        if pool.contains(['_', '.']) || pool.ends_with('-') {
            let text = "Hetzner uses the pool's name in host names and labels: use only letters, digits and inner hyphens";
            found.add("spec.name", text);
        }
        if self.token.is_empty() {
            found.add("spec.provider.hetzner.token", "token is required, such as \"{{secret:hcloud}}\"");
        }
        if self.server_type.is_empty() {
            found.add("spec.provider.hetzner.type", "type is required: a server type such as cpx32");
        }
        if self.firewalls.is_empty() {
            found.add("spec.provider.hetzner.firewalls", Self::NO_FIREWALL);
        }
        if !self.endpoint.is_empty() {
            check_url("spec.provider.hetzner.endpoint", &self.endpoint, found);
        }
    }
}

impl PoolPackage {
    fn check(&self, provider: &ProviderSpec, found: &mut Violations) {
        if !provider.takes_names() {
            let text =
                format!("the {} provider cannot deliver a boot script: remove package", provider.name());
            found.add("spec.package", text);
        }
        check_url("spec.package.url", &self.url, found);
        if self.sha256.len() != 64 || !self.sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            found.add("spec.package.sha256", "sha256 must be 64 hexadecimal digits, as printed by sha256sum");
        }
    }
}

fn check_url(field: &str, url: &str, found: &mut Violations) {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or_default();
    if rest.is_empty() || !rest.chars().all(|c| c.is_ascii_graphic() && !"<>{}".contains(c)) {
        found.add(field, "an http:// or https:// URL is required, without spaces or placeholders");
    }
}

/// The prefix excludes variables such as `LD_PRELOAD` and `BASH_ENV`, which would run arbitrary code on a master.
fn is_provider_variable(name: &str) -> bool {
    name.starts_with("SKEIN_VAR_") && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Only executables that an operator has placed in the providers directory may run.
fn check_command(field: &str, command: &[String], found: &mut Violations) {
    let Some(program) = command.first() else {
        found.add(field, "an executable is required: a file name in the masters' provider directory");
        return;
    };
    let plain = !program.is_empty()
        && !program.starts_with('.')
        && program.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if !plain {
        let text = format!(
            "{program:?} must be a file name, not a path: executables are run from the masters' \
             provider directory (skein-master run --provider-dir)"
        );
        found.add(field, text);
    }
    if command.len() > MAX_ARGUMENTS || command.iter().any(|word| word.contains('\0')) {
        found.add(field, format!("must have at most {MAX_ARGUMENTS} arguments, none containing a NUL byte"));
    }
}

impl NodeTemplate {
    fn check(&self, provider: &ProviderSpec, found: &mut Violations) {
        let may_be_partial = matches!(provider, ProviderSpec::ExternalGrpc(_) | ProviderSpec::Static);
        let capacity = self.capacity;
        if !may_be_partial && (capacity.cpu_millis == 0) != (capacity.memory_bytes == 0) {
            let text =
                "a node's cpu and memory are required together; omit both if the provider reports them";
            found.add("spec.template.capacity", text);
        }
        let told = capacity.cpu_millis > 0 || capacity.memory_bytes > 0;
        if told && capacity.lacking(self.reserved).is_some() {
            found.add("spec.template.reserved", "exceeds the node's capacity");
        }
        for name in self.labels.keys() {
            if name.is_empty() {
                found.add("spec.template.labels", "a label name is required");
            } else if name == POOL_LABEL {
                found.add("spec.template.labels", format!("{POOL_LABEL} is reserved for the pool"));
            }
        }
        for (position, resource) in self.generic.iter().enumerate() {
            if resource.name.is_empty() || resource.count == 0 {
                let field = format!("spec.template.generic[{position}]");
                found.add(field, "a name and a count of at least 1 are required");
            }
        }
    }
}

impl PoolPace {
    fn check(&self, found: &mut Violations) {
        let second = Duration::from_secs(1);
        for (name, given, least) in [
            ("cooldown", self.cooldown, Duration::ZERO),
            ("quiet", self.quiet, second),
            ("repair_after", self.repair_after, Duration::ZERO),
            ("billing_period", self.billing_period, Duration::ZERO),
            ("provision_timeout", self.provision_timeout, second),
            ("call_timeout", self.call_timeout, Duration::from_millis(100)),
            ("backoff", self.backoff, Duration::from_millis(100)),
        ] {
            if let Some(given) = given.filter(|given| *given < least || *given > LONGEST) {
                let text = format!("{given:?} is not between {least:?} and 30 days");
                found.add(format!("spec.pace.{name}"), text);
            }
        }
        found.check_range("spec.pace.headroom_percent", self.headroom_percent(), 0..=99);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Resources,
        pool::{ExecProvider, ExternalGrpcProvider, PoolLimits},
    };

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn spec() -> PoolSpec {
        let exec = ExecProvider {
            create: words("p create"),
            delete: words("p delete"),
            list: words("p list"),
            ..ExecProvider::default()
        };
        PoolSpec {
            name: "burst".to_owned(),
            provider: ProviderSpec::Exec(exec),
            min: 0,
            max: 4,
            template: NodeTemplate {
                capacity: Resources { cpu_millis: 4_000, memory_bytes: 1 << 33 },
                ..NodeTemplate::default()
            },
            priority: 0,
            cost_milli: 0,
            exact_cost: None,
            package: None,
            limits: PoolLimits::default(),
            pace: PoolPace::default(),
        }
    }

    #[test]
    fn all_violations_are_reported_by_field() {
        type Change = fn(&mut PoolSpec);
        let cases: &[(Change, &str)] = &[
            (|spec| spec.name = "-x".to_owned(), "spec.name"),
            (|spec| spec.min = 5, "spec.min"),
            (|spec| (spec.min, spec.max) = (0, 0), "spec.max"),
            (|spec| spec.provider = ProviderSpec::Exec(ExecProvider::default()), "spec.provider.exec.create"),
            (
                |spec| {
                    if let ProviderSpec::Exec(exec) = &mut spec.provider {
                        exec.list = vec!["/bin/sh".to_owned()];
                    }
                },
                "spec.provider.exec.list",
            ),
            (
                |spec| {
                    let address = "nowhere".to_owned();
                    let provider = ExternalGrpcProvider { address, group: String::new() };
                    spec.provider = ProviderSpec::ExternalGrpc(provider);
                },
                "spec.provider.external_grpc.address",
            ),
            (
                |spec| {
                    if let ProviderSpec::Exec(exec) = &mut spec.provider {
                        exec.environment.insert("BASH_ENV".to_owned(), "x".to_owned());
                    }
                },
                "spec.provider.exec.environment",
            ),
            (|spec| spec.template.capacity.cpu_millis = 0, "spec.template.capacity"),
            (|spec| spec.template.reserved.cpu_millis = 9_000, "spec.template.reserved"),
            (
                |spec| drop(spec.template.labels.insert(POOL_LABEL.to_owned(), "x".to_owned())),
                "spec.template.labels",
            ),
            (|spec| spec.limits.cpu_millis = Some(1), "spec.limits.cpu_millis"),
            (|spec| spec.limits.removed_per_hour = Some(0), "spec.limits.removed_per_hour"),
            (|spec| spec.pace.quiet = Some(Duration::ZERO), "spec.pace.quiet"),
            (|spec| spec.pace.headroom_percent = Some(100), "spec.pace.headroom_percent"),
            (|spec| spec.cost_milli = u64::MAX, "spec.cost_milli"),
        ];
        assert_eq!(spec().violations(), Violations::default());
        for (change, field) in cases {
            let mut spec = spec();
            change(&mut spec);
            let fields: Vec<_> = spec.violations().0.into_iter().map(|one| one.field).collect();
            assert!(fields.contains(&(*field).to_owned()), "{field}: {fields:?}");
        }
    }
}
