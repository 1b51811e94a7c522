//! Keeps this master's stored metrics complete and within their limits, and serves them to the other masters.
//!
//! Invariant: transfers have their own connections, so Raft never waits behind them, and each has a timeout.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::join_all,
    stream::{self, BoxStream},
};
use skein_master_consensus::store::{Member, Store};
use skein_master_metrics::blocks::{BlockId, BlockSet, Retention};
use skein_proto::v1::{
    self, metric_block_service_client::MetricBlockServiceClient,
    metric_block_service_server::MetricBlockService,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint},
};

use super::{StoredMetrics, format};
use crate::security::Security;

const SYNC_EVERY: Duration = Duration::from_secs(5);
const LIST_WITHIN: Duration = Duration::from_secs(2);
const READ_WITHIN: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 256 << 10;

type Peer = MetricBlockServiceClient<Channel>;

/// Runs on every master, until the future is dropped.
pub async fn run(stored: Arc<StoredMetrics>, store: Store, security: Security) {
    let mut peers = BTreeMap::<String, Peer>::new();
    loop {
        sleep(SYNC_EVERY).await;
        let status = store.status();
        // A master that is still applying its log may not know that the retention has been raised.
        let is_current = status.leader.is_some() && status.applied >= status.committed;
        let configured = store.snapshot().settings().config.monitoring.keep();
        let (keep, now) = (if is_current { configured } else { Duration::MAX }, store.now());
        let Some((mut blocks, retention)) = stored.attempt(move |stored| stored.prune(keep, now)).await
        else {
            continue;
        };
        // An unreachable master keeps its last value, because a full disk may be what stopped it.
        stored.peer_disks.lock().retain(|name, _| status.members.iter().any(|member| member.name == *name));
        let others = status.members.into_iter().filter(|member| member.id != status.id);
        let connected = others.filter_map(|member| {
            let address = &member.cluster_address;
            let peer = peers.remove(address).or_else(|| connect(address, &security))?;
            Some(list(&stored, member, peer))
        });
        let listings = join_all(connected.collect::<Vec<_>>()).await;
        // A connection that failed is not reused, because the keys may have changed.
        peers.clear();
        for (address, mut peer, theirs) in listings.into_iter().flatten() {
            fetch(&stored, &mut peer, &mut blocks, theirs, retention).await;
            peers.insert(address, peer);
        }
        for (id, samples) in blocks.due_summaries(retention) {
            stored.attempt(move |stored| stored.summarize(id, &samples)).await;
        }
    }
}

fn connect(address: &str, security: &Security) -> Option<Peer> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?.connect_timeout(LIST_WITHIN);
    Some(Peer::new(security.trust().connect_lazy(&endpoint)))
}

/// `None` = the master is unreachable, or does not store metrics yet.
async fn list(stored: &StoredMetrics, member: Member, mut peer: Peer) -> Option<(String, Peer, BlockSet)> {
    let listed =
        timeout(LIST_WITHIN, peer.list_metric_blocks(v1::ListMetricBlocksRequest {})).await.ok()?.ok()?;
    stored.peer_disks.lock().extend(listed.get_ref().disk_free_bytes.map(|free| (member.name, free)));
    let blocks = listed.into_inner().blocks.into_iter();
    let blocks = blocks.filter_map(|(name, bytes)| Some((BlockId::parse(&name)?, bytes)));
    Some((member.cluster_address, peer, BlockSet(blocks.collect())))
}

/// Stops after one interval, so that a long catch-up delays neither new samples nor the limits.
async fn fetch(
    stored: &Arc<StoredMetrics>,
    peer: &mut Peer,
    ours: &mut BlockSet,
    theirs: BlockSet,
    retention: Retention,
) {
    let until = Instant::now() + SYNC_EVERY;
    for id in ours.wanted_from(theirs, retention) {
        if Instant::now() >= until {
            return;
        }
        let Ok(Some(bytes)) = timeout(READ_WITHIN, download(peer, id)).await else { continue };
        let size = bytes.len() as u64;
        let written =
            stored.attempt(move |stored| format::verify(&bytes).and_then(|()| stored.write(id, &bytes)));
        let Some(()) = written.await else { return };
        ours.0.insert(id, size);
    }
}

async fn download(peer: &mut Peer, id: BlockId) -> Option<Vec<u8>> {
    let request = v1::ReadMetricBlockRequest { name: id.to_string() };
    let (mut chunks, mut bytes) = (peer.read_metric_block(request).await.ok()?.into_inner(), Vec::new());
    while let Some(chunk) = chunks.message().await.ok()? {
        bytes.extend_from_slice(&chunk.data);
    }
    Some(bytes)
}

/// Serves blocks on the cluster port.
#[derive(Debug)]
pub struct BlockServer(pub Arc<StoredMetrics>);

#[tonic::async_trait]
impl MetricBlockService for BlockServer {
    async fn list_metric_blocks(
        &self,
        _: Request<v1::ListMetricBlocksRequest>,
    ) -> Result<Response<v1::ListMetricBlocksResponse>, Status> {
        let blocks = self.0.attempt(StoredMetrics::blocks).await.unwrap_or_default();
        let blocks = blocks.0.into_iter().map(|(id, bytes)| (id.to_string(), bytes)).collect();
        let disk_free_bytes = self.0.attempt(|stored| stored.directory.disk()).await.map(|disk| disk.free);
        Ok(Response::new(v1::ListMetricBlocksResponse { blocks, disk_free_bytes }))
    }

    type ReadMetricBlockStream = BoxStream<'static, Result<v1::ReadMetricBlockResponse, Status>>;

    async fn read_metric_block(
        &self,
        request: Request<v1::ReadMetricBlockRequest>,
    ) -> Result<Response<Self::ReadMetricBlockStream>, Status> {
        let missing = || Status::not_found("this master does not have the block");
        let id = BlockId::parse(&request.get_ref().name).ok_or_else(missing)?;
        let bytes = Bytes::from(self.0.attempt(move |stored| stored.content(id)).await.ok_or_else(missing)?);
        let chunks: Vec<_> = bytes
            .chunks(CHUNK_BYTES)
            .map(|chunk| v1::ReadMetricBlockResponse { data: bytes.slice_ref(chunk) })
            .collect();
        Ok(Response::new(stream::iter(chunks).map(Ok).boxed()))
    }
}
