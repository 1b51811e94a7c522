//! The protobuf codec of streams: that of tonic, with smaller buffers.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Each call begins with two buffers, which grow when needed. Most messages are far below tonic's 8 KiB.
const FIRST_BYTES: usize = 1024;
/// Messages of a stream that are ready together are sent together, up to this size. It is tonic's default.
const GATHERED_BYTES: usize = 32 * 1024;

pub fn buffers() -> BufferSettings {
    BufferSettings::new(FIRST_BYTES, GATHERED_BYTES)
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
    type Decoder = ProstDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(buffers())
    }
}
