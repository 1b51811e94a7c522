//! The health check of `grpc.health.v1`, whose two messages are defined here.

use std::net::SocketAddr;

use tonic::{client::Grpc, codegen::http::uri::PathAndQuery, transport::Endpoint};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct HealthCheckResponse {
    /// The numbers of the enum `ServingStatus`.
    #[prost(int32, tag = "1")]
    status: i32,
}

/// SERVING means healthy. Anything else is an error with the reason.
pub(super) async fn check(target: SocketAddr, service: &str) -> Result<(), String> {
    let endpoint = Endpoint::from_shared(format!("http://{target}")).map_err(|error| error.to_string())?;
    let channel =
        endpoint.connect().await.map_err(|_| format!("{target} did not send an HTTP/2 response"))?;
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| error.to_string())?;
    let request = tonic::Request::new(HealthCheckRequest { service: service.to_owned() });
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let codec = ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    match client.unary(request, path, codec).await {
        Ok(answer) => match answer.into_inner().status {
            1 => Ok(()),
            2 => Err("NOT_SERVING".to_owned()),
            3 => Err("SERVICE_UNKNOWN".to_owned()),
            _ => Err("UNKNOWN".to_owned()),
        },
        Err(status) => Err(format!("{:?}: {}", status.code(), status.message())),
    }
}
