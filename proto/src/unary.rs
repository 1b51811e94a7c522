//! Passes the messages of unary calls through tonic as bytes.
//!
//! tonic's code is generic over the messages. It would be compiled anew for each of more than a hundred calls, and would
//! copy a message of two kilobytes from layer to layer. The generated clients and servers use this module instead.
//!
//! Invariant: callers notice no difference, also in errors.
//! Deliberately not here: streams, whose public types name their messages (`codec.rs`).

use prost::{
    Message,
    bytes::{Buf as _, BufMut as _, Bytes},
};
use tonic::{
    Request, Response, Status,
    body::Body,
    client::{Grpc, GrpcService},
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{Body as HttpBody, BoxFuture, StdError, http::uri::PathAndQuery},
    server::UnaryService,
};

/// The codec for messages that are already encoded.
#[derive(Default)]
pub struct Unchanged;

impl Codec for Unchanged {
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

impl Encoder for Unchanged {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        crate::codec::buffers()
    }
}

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        crate::codec::buffers()
    }
}

/// gRPC prescribes INTERNAL for a message that cannot be read.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Makes a call as a client.
pub async fn call<T, Sent: Message, Received: Message + Default>(
    client: &mut Grpc<T>,
    request: Request<Sent>,
    path: PathAndQuery,
    codec: Unchanged,
) -> Result<Response<Received>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let request = request.map(|message| message.encode_to_vec());
    let (metadata, bytes, extensions) = client.unary(request, path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

type Answer = BoxFuture<Response<Vec<u8>>, Status>;

/// Answers one call of a server. Its type does not depend on the call.
pub struct Handler(Box<dyn FnMut(Request<Bytes>) -> Result<Answer, Status> + Send>);

impl Handler {
    pub fn new<Received, S>(mut method: S) -> Self
    where
        Received: Message + Default,
        S: UnaryService<Received, Response: Message, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let answer = method.call(Request::from_parts(metadata, extensions, decode(bytes)?));
            Ok(Box::pin(async move { Ok(answer.await?.map(|message| message.encode_to_vec())) }))
        }))
    }
}

impl UnaryService<Bytes> for Handler {
    type Response = Vec<u8>;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        (self.0)(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    struct Shout;

    impl UnaryService<String> for Shout {
        type Response = String;
        type Future = std::future::Ready<Result<Response<String>, Status>>;

        fn call(&mut self, request: Request<String>) -> Self::Future {
            std::future::ready(Ok(Response::new(request.into_inner().to_uppercase())))
        }
    }

    #[test]
    fn a_request_is_answered_or_refused_as_unreadable() {
        let answer = |bytes: Vec<u8>| {
            let mut answer = Handler::new(Shout).call(Request::new(bytes.into()));
            let Poll::Ready(answer) = answer.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
                unreachable!("nothing waits")
            };
            answer.map(Response::into_inner).map_err(|status| status.code())
        };
        assert_eq!(answer("web".to_owned().encode_to_vec()), Ok("WEB".to_owned().encode_to_vec()));
        assert_eq!(answer(vec![0xff]), Err(tonic::Code::Internal));
    }
}
