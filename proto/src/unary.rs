//! Passes the messages of unary calls through tonic as bytes.
//!
//! tonic's code is generic over the message types. It would be monomorphized for each of more than a hundred calls, and
//! would copy a two-kilobyte message from layer to layer. In the generated clients and servers, each unary call is one
//! line that uses this module (`proto/generator/src/unary_calls.rs`).
//!
//! Invariant: callers see the same behavior, including errors.
//!
//! Streams use `codec.rs` instead, because their public types include the message types.

use std::{convert::Infallible, pin::Pin, sync::Arc};

use prost::{
    Message,
    bytes::{Buf as _, BufMut as _, Bytes},
};
use tonic::{
    GrpcMethod, Request, Response, Status,
    body::Body,
    client::{Grpc, GrpcService},
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder},
    codegen::{
        Body as HttpBody, BoxFuture, StdError,
        http::{self, uri::PathAndQuery},
    },
    server::UnaryService,
};

use crate::codec::{buffers, decode};

/// The codec for messages that are already encoded.
struct PassthroughCodec;

impl Codec for PassthroughCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for PassthroughCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

impl Decoder for PassthroughCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

/// Makes the call at `path`, such as `/skein.v1.NodeService/GetNode`, as a client.
pub async fn call<T, Sent: Message, Received: Message + Default>(
    client: &mut Grpc<T>,
    path: &'static str,
    request: Request<Sent>,
) -> Result<Response<Received>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let request = request.map(|message| message.encode_to_vec());
    let (metadata, bytes, extensions) = send(client, path, request).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

async fn send<T>(
    client: &mut Grpc<T>,
    path: &'static str,
    mut request: Request<Vec<u8>>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let not_ready = |error: T::Error| Status::unknown(format!("Service was not ready: {}", error.into()));
    client.ready().await.map_err(not_ready)?;
    // This extension identifies the call to interceptors.
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    client.unary(request, PathAndQuery::from_static(path), PassthroughCodec).await
}

/// A method of the trait that a server implements.
type Method<T, Received, Sent> =
    for<'a> fn(
        &'a T,
        Request<Received>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Sent>, Status>> + Send + 'a>>;

/// The settings of a generated server.
pub struct Server {
    pub accept_compression: EnabledCompressionEncodings,
    pub send_compression: EnabledCompressionEncodings,
    pub max_decoding_size: Option<usize>,
    pub max_encoding_size: Option<usize>,
}

impl Server {
    pub fn answer<B>(
        self,
        request: http::Request<B>,
        handler: Handler,
    ) -> BoxFuture<http::Response<Body>, Infallible>
    where
        B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
    {
        let mut server = tonic::server::Grpc::new(PassthroughCodec)
            .apply_compression_config(self.accept_compression, self.send_compression)
            .apply_max_message_size_config(self.max_decoding_size, self.max_encoding_size);
        Box::pin(async move { Ok(server.unary(handler, request).await) })
    }
}

type Answer = BoxFuture<Response<Vec<u8>>, Status>;

/// Runs one method of a server. Its type does not depend on the method.
pub struct Handler(Box<dyn Fn(Request<Bytes>) -> Answer + Send>);

impl Handler {
    pub fn new<T, Received, Sent>(service: &Arc<T>, method: Method<T, Received, Sent>) -> Self
    where
        T: Send + Sync + 'static,
        Received: Message + Default + 'static,
        Sent: Message + 'static,
    {
        let service = Arc::clone(service);
        Self(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let answer = method(&service, Request::from_parts(metadata, extensions, decode(bytes)?));
                Ok(answer.await?.map(|message| message.encode_to_vec()))
            })
        }))
    }
}

impl UnaryService<Bytes> for Handler {
    type Response = Vec<u8>;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        (self.0)(request)
    }
}

#[cfg(test)]
mod tests;
