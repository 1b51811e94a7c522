//! Resolves names such as `web.3` for masters before 0.7, whose GetInstance does not.

use skein_proto::v1::Instance;

use crate::{api::ApiClient, failure::Failure};

/// [`ApiClient::instance`] for masters of any version.
pub async fn find(api: &ApiClient, reference: &str) -> Result<Instance, Failure> {
    let (missing, service) = match (api.instance(reference).await, reference.rsplit_once('.')) {
        (Err(failure), Some((service, _))) if failure.is_not_found() => (failure, service),
        (result, _) => return result,
    };
    let instances = match api.instances(service, "").await {
        Err(failure) if failure.is_not_found() => Vec::new(),
        instances => instances?,
    };
    let named = instances.into_iter().filter(|one| one.name == reference);
    named.max_by_key(|one| one.created_revision).ok_or(missing)
}
