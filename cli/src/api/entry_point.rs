//! API calls for the entry point.

use skein_proto::v1;

use super::cluster;

wrappers! {
    fn entry_point() -> v1::GetEntryPointResponse =
        Read cluster.get_entry_point(GetEntryPointRequest { consistency });
}

forwarders! {
    /// Returns the provider's error, which is empty if the call succeeded.
    fn test_entry_point(TestEntryPointRequest) -> String = Resumable cluster.test_entry_point.problem;
}
