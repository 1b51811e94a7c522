//! Tests how the API distinguishes a default from an explicit value that equals it.

use std::time::Duration;

use skein_common::service::{ContainerSpec, ServiceSpec};
use skein_proto::{convert::duration_to_wire, v1};

#[test]
fn a_value_is_explicit_unless_it_was_filled_in() {
    let default = ServiceSpec::new("web", ContainerSpec::new("web:1"));
    let filled_in = v1::ServiceSpec::from(&default);
    let seconds = |seconds| Some(duration_to_wire(Duration::from_secs(seconds)));
    assert_eq!(filled_in.update.unwrap().monitor, seconds(5), "as earlier clients expect");
    assert_eq!(ServiceSpec::try_from(filled_in.clone()).unwrap(), default);

    let written = v1::ServiceSpec {
        update: Some(v1::UpdatePolicy { monitor: seconds(5), ..Default::default() }),
        balance: Some(Box::new(v1::BalancePolicy {
            drain_timeout: seconds(10),
            idle_timeout: seconds(300),
            ..Default::default()
        })),
        ..filled_in
    };
    let explicit = ServiceSpec::try_from(written).unwrap();
    assert!(!explicit.update.has_default_monitor() && !explicit.balance.timeouts.skips_idle_connections());
    assert!(default.balance.timeouts.has_default_idle() && !explicit.balance.timeouts.has_default_idle());
    assert_eq!(ServiceSpec::try_from(v1::ServiceSpec::from(&explicit)).unwrap(), explicit);
}
