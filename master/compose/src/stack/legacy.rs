//! The steps of a preparation that exist only for earlier releases.
//!
//! A release may read an unchanged file differently, for example by applying a key that used to be ignored. The first
//! deployment after an upgrade would then replace containers or close ports. Specs do not record which release has
//! read them, so these steps infer that from the deployed specs and the stored file.

mod ports;
mod reinterpreted;

use skein_master_state::Capability;

pub(super) use self::ports::lacks_port;
use super::{Stack, image_pins::DeployedSpecs, relations::on_node_of};
use crate::{StackService, diagnostic::Diagnostic};

impl Stack {
    /// Handles the keys whose meaning has changed since the stack was deployed, or that the masters do not support yet.
    /// Returns warnings.
    pub(super) fn keep_legacy_meanings(
        &mut self,
        deployed: &DeployedSpecs,
        stored_file: &str,
        level: u32,
    ) -> Vec<Diagnostic> {
        let mut warnings = self.reinterpreted_values(deployed);
        warnings.extend(self.keep_own_processes(deployed, stored_file, level));
        warnings.extend(self.keep_ipv4_only(deployed, stored_file, level));
        self.keep_balanced_ranges(deployed, level);
        warnings
    }

    /// Gives the specs the affinities and file modes that earlier releases derived. Only `running` services keep theirs,
    /// because a new spec interrupts no others.
    pub(super) fn keep_legacy_defaults(&mut self, running: &DeployedSpecs, level: u32) {
        // The deployed rules come first: the same rules in another order would be another spec.
        self.keep_volume_affinities(running);
        if !Capability::DataGroups.is_enabled_at(level) {
            self.add_volume_affinities();
        }
        self.keep_script_modes(running);
    }

    /// For masters before version 0.5, which do not keep the users of a project's data on one node.
    pub(crate) fn add_volume_affinities(&mut self) {
        for StackService { spec, volumes_from, .. } in &mut self.services {
            let mut rules: Vec<_> = volumes_from.iter().cloned().map(on_node_of).collect();
            rules.dedup();
            rules.retain(|rule| !spec.placement.affinities.contains(rule));
            spec.placement.affinities.extend(rules);
        }
    }
}
