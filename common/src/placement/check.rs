//! Validates a placement policy. Every violation is reported, by protobuf field path.

use std::collections::BTreeSet;

use super::{MAX_PRIORITY, PlacementPolicy, WHOLE_MILLIS};
use crate::Violations;

const MAX_RULES: usize = 32;
const MAX_WEIGHT: u8 = 100;

impl PlacementPolicy {
    /// Adds all violations.
    pub fn check(&self, found: &mut Violations) {
        found.check_max("spec.placement.priority", self.priority, MAX_PRIORITY);
        if self.max_replicas_per_node == Some(0) {
            found.add("spec.placement.max_replicas_per_node", "must be at least 1");
        }
        for (name, count) in [
            ("constraints", self.constraints.len()),
            ("spread", self.spread.len()),
            ("preferences", self.preferences.len()),
            ("affinities", self.affinities.len()),
            ("generic", self.generic.len()),
            ("tolerations", self.tolerations.len()),
        ] {
            found.check_entries(&format!("spec.placement.{name}"), count, MAX_RULES);
        }
        self.check_rules(found);
        self.check_generic(found);
    }

    fn check_rules(&self, found: &mut Violations) {
        let mut keys = BTreeSet::new();
        for (position, spread) in self.spread.iter().enumerate() {
            let field = |name: &str| format!("spec.placement.spread[{position}].{name}");
            found.add_if(spread.max_skew == 0, field("max_skew"), "must be at least 1");
            if !keys.insert(&spread.key) {
                found.add(field("key"), format!("{} is used in two spread rules", spread.key));
            }
        }
        for (position, affinity) in self.affinities.iter().enumerate() {
            let field = |name: &str| format!("spec.placement.affinities[{position}].{name}");
            found.add_if(affinity.service.is_empty(), field("service"), "a service name is required");
            if affinity.weight.is_some_and(|weight| weight == 0 || weight > MAX_WEIGHT) {
                found.add(
                    field("weight"),
                    format!("must be between 1 and {MAX_WEIGHT}; omit it for a required rule"),
                );
            }
        }
        for (position, toleration) in self.tolerations.iter().enumerate() {
            if toleration.is_empty() {
                found.add(format!("spec.placement.tolerations[{position}]"), "a value or * is required");
            }
        }
    }

    fn check_generic(&self, found: &mut Violations) {
        let mut names = BTreeSet::new();
        for (position, request) in self.generic.iter().enumerate() {
            let field = |name: &str| format!("spec.placement.generic[{position}].{name}");
            if request.name.is_empty() {
                found.add(field("name"), "a resource name is required, for example gpu");
            } else if !names.insert(request.name.as_str()) {
                found.add(field("name"), format!("{} is requested twice", request.name));
            }
            found.add_if(request.count == 0, field("count"), "must be at least 1");
            if request.millis == 0 || request.millis > WHOLE_MILLIS {
                found.add(
                    field("millis"),
                    format!("must be between 1 and {WHOLE_MILLIS} thousandths of a device"),
                );
            }
        }
    }
}
