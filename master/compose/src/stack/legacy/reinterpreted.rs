//! Handles deployed services whose unchanged files an earlier version read differently.
//!
//! Invariant: a warning never contains a value, which may be a password.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use skein_common::{
    placement::Affinity,
    service::{ContainerSpec, ServiceSpec},
};
use skein_master_state::Capability;

use crate::{
    StackService,
    diagnostic::{Diagnostic, Severity},
    stack::{Stack, image_pins::DeployedSpecs},
};

impl Stack {
    /// Ignores `pid: service:NAME` where version 0.5 did, because it would replace the containers. Only the
    /// `stored_file` can show that the key is new. Returns warnings.
    pub(crate) fn keep_own_processes(
        &mut self,
        deployed: &DeployedSpecs,
        stored_file: &str,
        level: u32,
    ) -> Vec<Diagnostic> {
        let stored: Json = serde_json::from_str(stored_file).unwrap_or_default();
        let mut ignored = Vec::new();
        for (position, StackService { key, spec, .. }) in self.services.iter_mut().enumerate() {
            let (other, before) = (spec.container.options().processes_of.clone(), deployed.get(&spec.name));
            let keys = &stored["services"][key.as_str()];
            let is_new =
                keys.is_object() && keys["pid"].as_str().is_none_or(|mode| !mode.starts_with("service:"));
            let applies = is_new || before.is_none_or(|old| !old.container.options().processes_of.is_empty());
            if other.is_empty() || (applies && Capability::SharedProcesses.is_enabled_at(level)) {
                continue;
            }
            spec.container.change_options(|options| options.processes_of.clear());
            if let Some(old) = before.filter(|_| !spec.container.options().is_sidecar_of(&other)) {
                spec.placement
                    .affinities
                    .retain(|rule| rule.service != other || old.placement.affinities.contains(rule));
            }
            ignored.push(position);
        }
        let warning = |service: &StackService| {
            let message = format!(
                "ignored, as before version 0.6: once all machines are upgraded, deploy {} once without it",
                service.key
            );
            let found = self.diagnostic_for_field(service, "spec.container.options.processes_of", message);
            Diagnostic { severity: Severity::Warning, ..found }
        };
        ignored.into_iter().filter_map(|position| self.services.get(position)).map(warning).collect()
    }

    /// Ignores `enable_ipv6` in a stack for which version 0.5 did, because it would replace the containers. Returns a
    /// warning.
    pub(crate) fn keep_ipv4_only(
        &mut self,
        deployed: &DeployedSpecs,
        stored_file: &str,
        level: u32,
    ) -> Option<Diagnostic> {
        let service = self.services.iter().find(|one| one.spec.networking.ipv6)?;
        let stored: Json = serde_json::from_str(stored_file).unwrap_or_default();
        let used = BTreeSet::from_iter(deployed.values().flat_map(|old| old.networks().into_keys()));
        let mut networks = stored["networks"].as_object().into_iter().flatten().filter(|(key, network)| {
            let scoped = format!("{}_{key}", service.spec.stack());
            let names = [scoped.as_str(), key.as_str(), network["name"].as_str().unwrap_or("")];
            names.iter().any(|name| used.contains(*name))
        });
        let is_off = |flag: &Json| {
            flag.is_null() || flag.as_bool() == Some(false) || matches!(flag.as_str(), Some("" | "false"))
        };
        let is_new = stored.is_object() && networks.all(|(_, network)| is_off(&network["enable_ipv6"]));
        let applies = is_new || deployed.is_empty() || deployed.values().any(|old| old.networking.ipv6);
        if applies && Capability::Ipv6.is_enabled_at(level) {
            return None;
        }
        let message = "ignored, as before version 0.6: once all machines are upgraded, deploy once without it, \
            then add it again";
        let found = self.diagnostic_for_field(service, "spec.networking.ipv6", message.to_owned());
        for service in &mut self.services {
            service.spec.networking.ipv6 = false;
        }
        Some(Diagnostic { severity: Severity::Warning, ..found })
    }

    /// Keeps the affinity that `volumes_from` used to add, because its removal would replace the running containers.
    pub(crate) fn keep_volume_affinities(&mut self, running: &DeployedSpecs) {
        for StackService { spec, volumes_from, .. } in &mut self.services {
            let Some(before) = running.get(&spec.name).map(|old| &old.placement.affinities) else { continue };
            let own = &mut spec.placement.affinities;
            let remains = |rule: &&Affinity| own.contains(rule) || !volumes_from.contains(&rule.service);
            if before.iter().filter(remains).eq(own.iter()) {
                own.clone_from(before);
            }
        }
    }

    /// Keeps an unchanged script without execute permission, because a new mode would replace the running containers.
    pub(crate) fn keep_script_modes(&mut self, running: &DeployedSpecs) {
        for StackService { key, spec, .. } in &mut self.services {
            let Some(before) = running.get(&spec.name).map(|old| &old.container.configs) else { continue };
            let own = self.scripts.iter().filter(|(service, _)| service == key);
            let paths: Vec<_> = own.map(|(_, config)| format!("configs.{config}")).collect();
            for mount in &mut spec.container.configs {
                let is_script = self
                    .configs
                    .iter()
                    .any(|file| file.spec.name == mount.config && paths.contains(&file.path));
                let had_no_mode = before.iter().any(|old| {
                    old.config == mount.config && old.target == mount.target && old.mode.is_none()
                });
                if is_script && had_no_mode {
                    mount.mode.take_if(|mode| *mode == 0o555);
                }
            }
        }
    }

    /// Warns about each variable or command that may change although its file has not.
    pub(crate) fn reinterpreted_values(&self, deployed: &DeployedSpecs) -> Vec<Diagnostic> {
        let mut warnings = Vec::new();
        for service in self.services.iter().filter(|one| one.spec.is_in_project()) {
            let Some(ServiceSpec { container, .. }) = deployed.get(&service.spec.name) else { continue };
            for (field, message) in changes(container, service) {
                let found = self.diagnostic_for_field(service, &format!("spec.container.{field}"), message);
                warnings.push(Diagnostic { severity: Severity::Warning, ..found });
            }
        }
        warnings
    }
}

fn changes(old: &ContainerSpec, service: &StackService) -> Vec<(&'static str, String)> {
    let (new, mut found) = (&service.spec.container, Vec::new());
    for (name, before) in &old.environment {
        let after = new.environment.get(name);
        let cause = if service.inherited_overrides.contains(name) && after != Some(before) {
            "it takes your value or is unset, whereas version 0.4 kept the value that it overrides"
        } else if after.is_some_and(|after| before.strip_suffix('}') == Some(after.as_str())) {
            "it loses the closing brace that version 0.4 took from a default"
        } else {
            continue;
        };
        found.push(("environment", format!("{name} changes: {cause}")));
    }
    for (field, before, after) in
        [("command", &old.command, &new.command), ("entrypoint", &old.entrypoint, &new.entrypoint)]
    {
        let added = after.strip_prefix(before.as_slice()).and_then(<[String]>::first);
        if added.is_some_and(|word| word.starts_with('#')) {
            found.push((field, "now includes the words from # on, which version 0.4 dropped".to_owned()));
        }
    }
    if old.entrypoint.is_empty() && new.entrypoint == [""] {
        found.push(("entrypoint", "now removes the image's entrypoint, which version 0.4 kept".to_owned()));
    }
    found
}
