//! The protobuf codec for streams: tonic's codec with smaller buffers, and with the same decoder as unary calls.

use std::marker::PhantomData;

use prost::{
    Message,
    bytes::{Buf as _, Bytes},
};
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder},
};
use tonic_prost::ProstEncoder;

/// Initial size of a call's two buffers, which grow as needed. Most messages are far below tonic's 8 KiB.
const FIRST_BYTES: usize = 1024;
/// Messages of a stream that are ready together are sent together, up to this size. It is tonic's default.
const GATHERED_BYTES: usize = 32 * 1024;

pub fn buffers() -> BufferSettings {
    BufferSettings::new(FIRST_BYTES, GATHERED_BYTES)
}

/// Decodes a message of a unary call or a stream. prost's code is compiled once for each type of buffer, so both kinds
/// of calls use the same type.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    // gRPC prescribes INTERNAL for a message that cannot be read.
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

pub struct SmallBuffers<Sent, Received>(PhantomData<(Sent, Received)>);

impl<Sent, Received> Default for SmallBuffers<Sent, Received> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<Sent: Message + 'static, Received: Message + Default + 'static> Codec for SmallBuffers<Sent, Received> {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = ProstEncoder<Sent>;
    type Decoder = MessageDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageDecoder(PhantomData)
    }
}

pub struct MessageDecoder<M>(PhantomData<M>);

impl<M: Message + Default> Decoder for MessageDecoder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // Despite its name, this splits the buffer and copies nothing.
        decode(input.copy_to_bytes(input.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
