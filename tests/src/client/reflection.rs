//! A client that learns the API only from a master's server reflection, with JSON in both directions, like grpcurl.
//!
//! Invariant: it uses no generated code of `skein.v1`.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use prost::{Message as _, bytes::Buf};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value};
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::{Channel, Endpoint},
};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

/// A master, and the API that it describes.
#[derive(Debug, Clone)]
pub struct ReflectionClient {
    channel: Channel,
    services: Vec<String>,
    pool: DescriptorPool,
}

impl ReflectionClient {
    /// Reads the descriptions of all services and messages.
    ///
    /// # Errors
    /// When the master does not describe a service that it lists.
    pub async fn connect(address: &str) -> Result<Self> {
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
        let MessageResponse::ListServicesResponse(list) =
            ask(&channel, MessageRequest::ListServices(String::new())).await?
        else {
            anyhow::bail!("no list of services");
        };
        let services: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
        let mut open: Vec<_> = services.iter().cloned().map(MessageRequest::FileContainingSymbol).collect();
        let mut known = BTreeSet::new();
        let mut files = FileDescriptorSet::default();
        while let Some(question) = open.pop() {
            let what = format!("{question:?}");
            let MessageResponse::FileDescriptorResponse(answer) = ask(&channel, question).await? else {
                anyhow::bail!("{what} is not described");
            };
            for bytes in answer.file_descriptor_proto {
                let file = FileDescriptorProto::decode(bytes.as_slice())?;
                if known.insert(file.name().to_owned()) {
                    open.extend(file.dependency.iter().cloned().map(MessageRequest::FileByFilename));
                    files.file.push(file);
                }
            }
            open.retain(|next| !matches!(next, MessageRequest::FileByFilename(name) if known.contains(name)));
        }
        let pool = DescriptorPool::from_file_descriptor_set(files)?;
        Ok(Self { channel, services, pool })
    }

    /// Returns all methods of `skein.v1`, such as `ServiceService/GetService`.
    #[must_use]
    pub fn methods(&self) -> BTreeSet<String> {
        let services = self.services.iter().filter_map(|name| self.pool.get_service_by_name(name));
        let ours = services.filter(|service| service.package_name() == "skein.v1");
        let named = |service: prost_reflect::ServiceDescriptor| {
            let methods = service.methods().map(|method| format!("{}/{}", service.name(), method.name()));
            methods.collect::<Vec<_>>()
        };
        ours.flat_map(named).collect()
    }

    fn find(&self, method: &str) -> Option<MethodDescriptor> {
        let (service, name) = method.split_once('/')?;
        let service = self.pool.get_service_by_name(&format!("skein.v1.{service}"))?;
        service.methods().find(|method| method.name() == name)
    }

    /// Returns whether the request of the method has this field.
    #[must_use]
    pub fn takes(&self, method: &str, field: &str) -> bool {
        self.find(method).is_some_and(|method| method.input().get_field_by_name(field).is_some())
    }

    /// Returns the first response to a request, or `{}` if a stream ends without one.
    ///
    /// # Errors
    /// The error of the master, or INVALID_ARGUMENT if the JSON does not fit the request message.
    pub async fn call(&self, method: &str, request: Value) -> Result<Value, Status> {
        let invalid = |error: String| Status::invalid_argument(format!("{method}: {error}"));
        let unknown = || invalid("there is no such method".to_owned());
        let described = self.find(method).ok_or_else(unknown)?;
        let message = DynamicMessage::deserialize(described.input(), request);
        let message = message.map_err(|error| invalid(error.to_string()))?;
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = format!("/{}/{}", described.parent_service().full_name(), described.name()).parse();
        let path = path.map_err(|_| unknown())?;
        // On the wire, a call with one message is a stream with one message.
        let request = Request::new(tokio_stream::once(message));
        let mut answers =
            client.streaming(request, path, DynamicCodec(described.output())).await?.into_inner();
        let Some(answer) = answers.message().await? else { return Ok(Value::Object(Map::new())) };
        let options = SerializeOptions::new().use_proto_field_name(true);
        let answer = answer.serialize_with_options(serde_json::value::Serializer, &options);
        answer.map_err(|error| Status::internal(error.to_string()))
    }
}

async fn ask(channel: &Channel, question: MessageRequest) -> Result<MessageResponse> {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let mut answers = client.server_reflection_info(tokio_stream::once(request)).await?.into_inner();
    let answer = answers.message().await?.and_then(|answer| answer.message_response);
    let answer = answer.context("an answer to a question about the API")?;
    ensure!(!matches!(answer, MessageResponse::ErrorResponse(_)), "{answer:?}");
    Ok(answer)
}

/// Encodes messages from their descriptions. Contains the description of the response.
#[derive(Debug, Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        let message = DynamicMessage::decode(self.0.clone(), bytes);
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
