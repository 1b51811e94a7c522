//! Calls a generated server through a generated client, without a network.

use std::task::{Context, Poll, Waker};

use tonic::{Code, codec::CompressionEncoding};

use super::*;
use crate::v1::{
    GetBalanceRequest, GetBalanceResponse, PortBalance,
    balance_service_client::BalanceServiceClient,
    balance_service_server::{BalanceService, BalanceServiceServer},
};

/// Responds with one port for each byte of the service's name, and with the request's metadata `call`.
struct FakeBalanceService;

#[tonic::async_trait]
impl BalanceService for FakeBalanceService {
    async fn get_balance(
        &self,
        request: Request<GetBalanceRequest>,
    ) -> Result<Response<GetBalanceResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        if request.service.is_empty() {
            return Err(Status::not_found("no such service"));
        }
        let ports = vec![PortBalance::default(); request.service.len()];
        let mut answer = Response::new(GetBalanceResponse { ports });
        if let Some(call) = metadata.get("call") {
            answer.metadata_mut().insert("call", call.clone());
        }
        Ok(answer)
    }
}

fn at_once<T>(call: impl Future<Output = T>) -> T {
    match std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => answer,
        Poll::Pending => unreachable!("nothing waits"),
    }
}

fn about(service: &str) -> GetBalanceRequest {
    GetBalanceRequest { service: service.to_owned(), ..Default::default() }
}

fn ports(server: BalanceServiceServer<FakeBalanceService>, service: &str) -> Result<usize, Code> {
    let answer = at_once(BalanceServiceClient::new(server).get_balance(about(service)));
    answer.map(|answer| answer.into_inner().ports.len()).map_err(|status| status.code())
}

#[test]
fn responses_and_errors_reach_the_client() {
    assert_eq!(ports(BalanceServiceServer::new(FakeBalanceService), "web"), Ok(3));
    assert_eq!(ports(BalanceServiceServer::new(FakeBalanceService), ""), Err(Code::NotFound));
}

#[test]
fn interceptor_sees_the_method_and_metadata_is_propagated() {
    let name_call = |mut request: Request<()>| {
        let call = request.extensions().get::<GrpcMethod<'static>>().unwrap();
        let name = format!("{} {}", call.service(), call.method());
        request.metadata_mut().insert("call", name.parse().unwrap());
        Ok(request)
    };
    let mut client =
        BalanceServiceClient::with_interceptor(BalanceServiceServer::new(FakeBalanceService), name_call);
    let answer = at_once(client.get_balance(about("web"))).unwrap();
    assert_eq!(answer.metadata().get("call").unwrap(), "skein.v1.BalanceService GetBalance");
}

#[test]
fn server_size_limits_apply_per_direction() {
    // The request has 12 bytes, its response 20.
    let limited = |received, sent| {
        let server = BalanceServiceServer::new(FakeBalanceService);
        ports(server.max_decoding_message_size(received).max_encoding_message_size(sent), "0123456789")
    };
    assert_eq!(limited(12, 20), Ok(10));
    assert_eq!(limited(11, 20), Err(Code::OutOfRange));
    assert_eq!(limited(12, 19), Err(Code::OutOfRange));
}

#[test]
fn a_server_reads_compressed_requests_only_if_it_accepts_them() {
    let gzip = CompressionEncoding::Gzip;
    let code = |server| {
        let mut client = BalanceServiceClient::new(server).send_compressed(gzip);
        at_once(client.get_balance(about("web"))).map_or_else(|status| status.code(), |_| Code::Ok)
    };
    assert_eq!(code(BalanceServiceServer::new(FakeBalanceService).accept_compressed(gzip)), Code::Ok);
    assert_eq!(
        code(BalanceServiceServer::new(FakeBalanceService).send_compressed(gzip)),
        Code::Unimplemented
    );
}

#[test]
fn an_unreadable_request_is_an_internal_error() {
    let mut client = Grpc::new(BalanceServiceServer::new(FakeBalanceService));
    let answer = at_once(send(&mut client, "/skein.v1.BalanceService/GetBalance", Request::new(vec![0xff])));
    assert_eq!(answer.unwrap_err().code(), Code::Internal);
}
