//! Reads the state that each master stores, to compare the masters after the faults.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result};
use skein_proto::v1::{Consistency, ListServicesRequest};

use super::history::value_of;
use crate::{deployment::Deployment, wait};

const LIMIT: Duration = Duration::from_secs(60);

/// Waits until all masters hold the same services, and returns their values.
pub async fn converged(cluster: &Deployment) -> Result<BTreeMap<String, u64>> {
    wait::until("all masters hold the same state", LIMIT, async || {
        let mut states = Vec::new();
        for index in 0..cluster.masters.len() {
            states.push(stored(cluster, index).await.map_err(|error| format!("{error:#}"))?);
        }
        wait::expect(states.windows(2).all(|pair| pair[0] == pair[1]), || format!("{states:?}"))?;
        states.pop().map(|(_, values)| values).ok_or_else(|| "no master".to_owned())
    })
    .await
}

/// Returns the revision of a master and the values that it stores, without querying the leader.
async fn stored(cluster: &Deployment, index: usize) -> Result<(u64, BTreeMap<String, u64>)> {
    let request = ListServicesRequest {
        page_size: 1000,
        consistency: Consistency::Stale.into(),
        ..ListServicesRequest::default()
    };
    let found = cluster.client.services(index).list_services(request).await?.into_inner();
    let values = found.services.iter().map(|service| {
        let name = service.spec.as_ref().map(|spec| spec.name.clone()).context("a spec")?;
        Ok((name, value_of(service)?))
    });
    Ok((found.revision, values.collect::<Result<_>>()?))
}
