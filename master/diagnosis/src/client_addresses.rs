//! Lists the services whose containers cannot tell their clients apart.

use std::collections::BTreeMap;

use skein_proto::v1::Service;

use crate::{
    check::{CheckResult, CheckStatus::Warning},
    names::service_name,
};

/// Returns one warning for each cause.
pub(super) fn check(services: &[Service]) -> Vec<CheckResult> {
    let mut by_cause = BTreeMap::<&str, Vec<&str>>::new();
    for one in services.iter().filter(|one| !one.client_address_warning.is_empty()) {
        by_cause.entry(&one.client_address_warning).or_default().push(service_name(one));
    }
    let warning = |(text, names): (&str, Vec<&str>)| {
        let (cause, remedy) = text.split_once(": ").unwrap_or((text, ""));
        Warning.of(
            "ports",
            format!("all clients of {} appear as a private address, because {cause}", names.join(", ")),
            format!(
                "{remedy}; only if a service trusts the node as its proxy, set keep_client_address to false"
            ),
        )
    };
    by_cause.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::ServiceSpec;

    use super::*;

    #[test]
    fn services_with_the_same_cause_share_a_warning() {
        let services = [("mail", "why"), ("new", ""), ("web", "why")].map(|(name, cause)| Service {
            spec: Some(ServiceSpec { name: name.to_owned(), ..Default::default() }),
            client_address_warning: cause.to_owned(),
            ..Default::default()
        });
        let messages = Vec::from_iter(check(&services).into_iter().map(|one| one.message));
        assert_eq!(messages, ["all clients of mail, web appear as a private address, because why"]);
    }
}
