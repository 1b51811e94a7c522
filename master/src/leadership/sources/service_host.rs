//! Connects to a metric source whose host is the name of a service, as in `http://prometheus:9090`.
//!
//! Invariant: a policy reaches only services of its own stack, or those that share a network with its service.

use std::{
    future::{Ready, ready},
    io,
    sync::Arc,
    task::{Context, Poll},
};

use hyper::Uri;
use hyper_util::rt::TokioIo;
use skein_common::{
    ServiceId,
    node::Liveness,
    service::{MetricSource, ServiceSpec},
};
use skein_master_state::{ClusterState, sleep::has_name, state::Service};
use tokio::io::DuplexStream;

use crate::{agent_streams::exec::ExecStreams, http_client::host_and_port};

#[derive(Clone)]
pub(super) struct ServiceHosts {
    pub(super) state: Arc<ClusterState>,
    pub(super) agents: Arc<ExecStreams>,
}

impl ServiceHosts {
    /// Connects to a ready instance; `None` = the source of `client` does not refer to a service.
    pub(super) async fn connect(
        &self,
        client: ServiceId,
        source: &MetricSource,
    ) -> Result<Option<DuplexStream>, String> {
        let state = &*self.state;
        let address = match source {
            MetricSource::Prometheus { url, .. } | MetricSource::Json { url, .. } => host_and_port(url),
            MetricSource::Grpc { address, .. } => host_and_port(&format!("http://{address}")),
        };
        let found = address
            .and_then(|(host, port)| Some((resolve(state, &state.service(client)?.spec, &host)?, port)));
        let Some((service, port)) = found else { return Ok(None) };
        let serving = state.instances_of(service.id).filter(|instance| state.is_serving(instance));
        let instance = serving
            .min_by_key(|one| {
                one.node.and_then(|id| state.node(id)).is_none_or(|node| node.liveness != Liveness::Ready)
            })
            .ok_or_else(|| format!("service {} has no ready instance", service.spec.name))?;
        let failed = |why| format!("cannot connect to {}: {why}", state.instance_name(instance));
        self.agents.connect(instance, port).await.map(Some).map_err(failed)
    }
}

/// Finds a service by its name, with or without its stack, or by an alias. The client's own stack takes precedence.
fn resolve<'a>(state: &'a ClusterState, client: &ServiceSpec, host: &str) -> Option<&'a Arc<Service>> {
    let networks = client.networks();
    let is_visible = |spec: &ServiceSpec| {
        spec.stack() == client.stack() || spec.networks().keys().any(|name| networks.contains_key(name))
    };
    let named =
        state.services().filter(|one| !one.deleting && has_name(&one.spec, host) && is_visible(&one.spec));
    named.min_by_key(|one| one.spec.stack() != client.stack())
}

/// A gRPC connector that yields one existing connection.
pub(super) struct OpenConnection(pub(super) Option<DuplexStream>);

impl tonic::codegen::Service<Uri> for OpenConnection {
    type Response = TokioIo<DuplexStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::ErrorKind::ConnectionReset.into()))
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::STACK_LABEL;
    use skein_master_state::testing::{Cluster, spec};

    use super::*;

    fn in_stack(stack: &str, name: &str) -> ServiceSpec {
        ServiceSpec {
            labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
            ..spec(&format!("{stack}_{name}"))
        }
    }

    #[test]
    fn names_of_unrelated_stacks_do_not_resolve() {
        let mut cluster = Cluster::new(1);
        cluster.create(in_stack("bank", "queue"));
        let own = Some(
            cluster.create(ServiceSpec { aliases: vec!["jobs".to_owned()], ..in_stack("shop", "queue") }),
        );
        for (host, expected) in [
            ("queue", own),
            ("Shop_Queue", own),
            ("jobs", own),
            ("bank_queue", None),
            ("queue.example", None),
        ] {
            assert_eq!(
                resolve(&cluster.state, &in_stack("shop", "worker"), host).map(|one| one.id),
                expected,
                "{host}"
            );
        }
    }
}
