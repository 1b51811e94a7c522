//! Encodes values through a single serializer type, whose primitives are compiled once.
//!
//! `rmp_serde` compiles each type for every writer, again for sequences of unknown length, and again to detect byte
//! strings. Here every sequence and map must know its length, as all collections do.

use std::{
    error, fmt,
    io::{self, Write},
};

use rmp::encode::{self, ByteBuf};
use serde::{Serialize, Serializer, ser};

use crate::EncodeError;

/// [`write`] passes its buffer on when it has reached this size.
const CHUNK_BYTES: usize = 64 << 10;

pub fn to_vec(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    append(&mut bytes, value)?;
    Ok(bytes)
}

/// After an error, `bytes` may end with a part of the value.
pub fn append(bytes: &mut Vec<u8>, value: &impl Serialize) -> Result<(), EncodeError> {
    let mut encoder = Encoder { buffer: std::mem::take(bytes).into(), out: None };
    let result = value.serialize(&mut encoder);
    *bytes = encoder.buffer.into_vec();
    result.map_err(ser::Error::custom)
}

/// Writes a large value in chunks. Errors of `out` are returned unchanged, so that a full disk can be detected.
pub fn write(out: &mut dyn Write, value: &impl Serialize) -> io::Result<()> {
    let mut encoder = Encoder { buffer: ByteBuf::new(), out: Some(out) };
    value.serialize(&mut encoder).and_then(|()| encoder.flush_above(0)).map_err(|Error(error)| error)
}

/// As small as a pointer, so that checking it after each field takes little code.
#[derive(Debug)]
struct Error(io::Error);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl error::Error for Error {}

impl ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(io::Error::other(message.to_string()))
    }
}

type Result<T = (), E = Error> = std::result::Result<T, E>;

struct Encoder<'a> {
    buffer: ByteBuf,
    out: Option<&'a mut dyn Write>,
}

impl Encoder<'_> {
    fn flush_above(&mut self, bytes: usize) -> Result {
        if let Some(out) = &mut self.out
            && self.buffer.as_slice().len() > bytes
        {
            out.write_all(self.buffer.as_slice()).map_err(Error)?;
            self.buffer.as_mut_vec().clear();
        }
        Ok(())
    }

    fn name(&mut self, name: &str) -> &mut Self {
        let Ok(()) = encode::write_str(&mut self.buffer, name);
        self
    }

    /// A variant with content is a map from its name to that content.
    fn variant(&mut self, name: &str) -> &mut Self {
        let Ok(_) = encode::write_map_len(&mut self.buffer, 1);
        self.name(name)
    }

    fn start_collection(&mut self, length: Option<usize>) -> Result<u32> {
        self.flush_above(CHUNK_BYTES)?;
        let length = length.and_then(|length| u32::try_from(length).ok());
        length.ok_or_else(|| ser::Error::custom("the length of a collection is unknown or too large"))
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty) => $write:ident,)*) => {
        $(fn $method(self, value: $type) -> Result {
            let Ok(_) = encode::$write(&mut self.buffer, value.into());
            Ok(())
        })*
    };
}

impl Serializer for &mut Encoder<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn is_human_readable(&self) -> bool {
        false
    }

    scalars! {
        serialize_bool(bool) => write_bool,
        serialize_i8(i8) => write_sint,
        serialize_i16(i16) => write_sint,
        serialize_i32(i32) => write_sint,
        serialize_i64(i64) => write_sint,
        serialize_u8(u8) => write_uint,
        serialize_u16(u16) => write_uint,
        serialize_u32(u32) => write_uint,
        serialize_u64(u64) => write_uint,
        serialize_f32(f32) => write_f32,
        serialize_f64(f64) => write_f64,
        serialize_str(&str) => write_str,
        serialize_bytes(&[u8]) => write_bin,
    }

    fn serialize_i128(self, value: i128) -> Result {
        self.serialize_bytes(&value.to_be_bytes())
    }

    fn serialize_u128(self, value: u128) -> Result {
        self.serialize_bytes(&value.to_be_bytes())
    }

    fn serialize_char(self, value: char) -> Result {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_none(self) -> Result {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result {
        let Ok(()) = encode::write_nil(&mut self.buffer);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result {
        self.serialize_tuple(0).map(drop)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result {
        value.serialize(self.variant(variant))
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self> {
        let length = self.start_collection(length)?;
        let Ok(_) = encode::write_array_len(&mut self.buffer, length);
        Ok(self)
    }

    fn serialize_tuple(self, length: usize) -> Result<Self> {
        self.serialize_seq(Some(length))
    }

    fn serialize_tuple_struct(self, _: &str, length: usize) -> Result<Self> {
        self.serialize_tuple(length)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, length: usize) -> Result<Self> {
        self.variant(variant).serialize_tuple(length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self> {
        let length = self.start_collection(length)?;
        let Ok(_) = encode::write_map_len(&mut self.buffer, length);
        Ok(self)
    }

    fn serialize_struct(self, _: &str, length: usize) -> Result<Self> {
        self.serialize_map(Some(length))
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, length: usize) -> Result<Self> {
        self.variant(variant).serialize_map(Some(length))
    }
}

/// The items of a collection follow its header, each after its name if it has one.
macro_rules! collections {
    ($($kind:ident { $($method:ident($($name:ident)?))* })*) => {
        $(impl ser::$kind for &mut Encoder<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result {
                $(self.name($name);)?
                value.serialize(&mut **self)
            })*

            fn end(self) -> Result {
                Ok(())
            }
        })*
    };
}

collections! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(name) }
    SerializeStructVariant { serialize_field(name) }
}
