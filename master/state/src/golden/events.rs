//! Tests the stored form of event reasons.

use skein_common::event::EventReason;

#[test]
fn known_and_unknown_event_reasons_are_stored_as_plain_strings() {
    for (name, reason) in [
        ("NodeDown", EventReason::NodeDown),
        ("FromAnotherVersion", EventReason::Other("FromAnotherVersion".into())),
    ] {
        let stored = skein_msgpack::to_vec(&name).expect("encodes");
        assert_eq!(skein_msgpack::from_slice::<EventReason>(&stored).expect("loads"), reason);
        assert_eq!(skein_msgpack::to_vec(&reason).expect("encodes"), stored);
        assert_eq!(reason.to_string(), name);
    }
}
