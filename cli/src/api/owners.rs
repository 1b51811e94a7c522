//! API calls for the owners of names.

use skein_proto::v1::{self, Exemption, NameKind, Owner};

use super::owners;

wrappers! {
    fn owners() -> Vec<Owner> =
        Pages owners.list_owners(ListOwnersRequest { page_size }).owners;

    fn set_owner(owner: Owner) -> Owner =
        Write owners.set_owner(SetOwnerRequest { request_id }).owner;

    /// Returns the new owner if the name is still in use.
    fn delete_owner(kind: NameKind, name: String) -> Option<Owner> =
        Write owners.delete_owner(DeleteOwnerRequest { request_id }).owner;

    fn exemptions() -> Vec<Exemption> =
        Pages owners.list_exemptions(ListExemptionsRequest { page_size }).exemptions;
}
