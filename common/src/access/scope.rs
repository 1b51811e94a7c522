//! The stacks that a caller may read.

use std::{collections::BTreeSet, sync::Arc};

use super::{Caller, User};
use crate::metric::{MetricLabels, catalogue::DEFAULT_NAMESPACE};

/// The stacks that a caller may read. The default includes everything.
#[derive(Debug, Clone, Default)]
pub struct ReadScope(Option<Arc<User>>);

/// A pattern that ends with `*` matches all names with that prefix. None matches the empty name, which means no stack.
#[must_use]
pub fn matches_stack(pattern: &str, stack: &str) -> bool {
    !stack.is_empty()
        && pattern.strip_suffix('*').map_or(pattern == stack, |prefix| stack.starts_with(prefix))
}

impl ReadScope {
    #[must_use]
    pub fn of(caller: &Caller) -> Self {
        match caller {
            Caller::User(user) => Self(Some(user.clone())),
            _ => Self(None),
        }
    }

    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.patterns().is_some()
    }

    /// The patterns for [`matches_stack`]; `None` = unrestricted.
    #[must_use]
    pub fn patterns(&self) -> Option<&BTreeSet<String>> {
        self.0.as_ref().filter(|user| user.restricted).map(|user| &user.stacks)
    }

    /// A restricted scope excludes objects without a stack, for which `stack` is empty.
    #[must_use]
    pub fn includes(&self, stack: &str) -> bool {
        self.0.as_ref().is_none_or(|user| user.reads(stack))
    }

    /// Whether the caller sees the stack's variables, commands and files. Anyone who may change a stack can read them
    /// in its containers, and other users do not need them.
    #[must_use]
    pub fn shows_values(&self, stack: &str) -> bool {
        self.0.as_ref().is_none_or(|user| user.deploys(Some(stack)))
    }

    /// A restricted scope includes the time series of its stacks and of nodes.
    #[must_use]
    pub fn includes_series(&self, name: &str, labels: &MetricLabels) -> bool {
        // A stack that is named `default` shares its namespace with the services that have no stack.
        let namespace = || labels.get("namespace").filter(|name| *name != DEFAULT_NAMESPACE);
        !self.is_restricted()
            || match labels.get("stack").or_else(namespace) {
                Some(stack) => self.includes(stack),
                None => name.starts_with("skein_node") || name.starts_with("kube_node_"),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Role;

    #[test]
    fn a_restricted_scope_includes_the_series_of_its_stacks_and_of_nodes() {
        for (pattern, name, label, expected) in [
            ("shop", "skein_service_ready", ("stack", "shop"), true),
            ("shop", "skein_service_ready", ("stack", "shop2"), false),
            ("shop*", "kube_pod_info", ("namespace", "shop2"), true),
            ("*", "skein_service_ready", ("stack", ""), false),
            ("*", "kube_pod_info", ("namespace", "default"), false),
            ("shop", "skein_node_up", ("node", "n1"), true),
            ("shop", "skein_alerts", ("alert", "bank_web"), false),
        ] {
            let (stacks, privileges) = ([pattern.to_owned()].into(), BTreeSet::new());
            let user =
                User { name: "ann".to_owned(), role: Role::Viewer, stacks, privileges, restricted: true };
            let (scope, labels) = (ReadScope::of(&Caller::User(user.into())), MetricLabels::from([label]));
            assert_eq!(scope.includes_series(name, &labels), expected, "{pattern} {name} {label:?}");
            assert!(ReadScope::default().includes_series(name, &labels));
        }
    }
}
