//! Decodes what `rmp_serde::to_vec_named` writes, with far less generated code than `rmp_serde`'s own decoder.
//!
//! `rmp_serde` accepts every MessagePack type for every value, so each struct and each set of field names is compiled
//! for all of them. Here a struct must be a map, a sequence an array, and a name a string. Rarer scalars and unknown
//! fields have only a few visitor types, and are left to `rmp_serde`.

use std::io;

use rmp::{Marker, decode};
use rmp_serde::decode::Error;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Visitor};

/// The same limit as in `rmp_serde`.
const MAX_DEPTH: u16 = 1024;

type Result<T, E = Error> = std::result::Result<T, E>;

/// Decodes the first value, and ignores any input after it.
pub fn from_slice<'de, T: Deserialize<'de>>(input: &'de [u8]) -> Result<T> {
    split_first(input).map(|(value, _)| value)
}

/// Decodes the first value, and returns it with the remaining input.
pub fn split_first<'de, T: Deserialize<'de>>(input: &'de [u8]) -> Result<(T, &'de [u8])> {
    let mut decoder = Decoder { input, depth: 0 };
    Ok((T::deserialize(&mut decoder)?, decoder.input))
}

struct Decoder<'de> {
    input: &'de [u8],
    depth: u16,
}

// Inlining the readers would copy them into the code of every type.
impl<'de> Decoder<'de> {
    /// Consumes the next byte if it is `marker`.
    fn skip(&mut self, marker: Marker) -> bool {
        self.input.strip_prefix(&[marker.to_u8()]).map(|rest| self.input = rest).is_some()
    }

    #[inline(never)]
    fn string(&mut self) -> Result<&'de str> {
        let length = decode::read_str_len(&mut self.input)?;
        Ok(str::from_utf8(self.take(length)?)?)
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8]> {
        let truncated = || Error::InvalidDataRead(io::ErrorKind::UnexpectedEof.into());
        self.input.split_off(..length as usize).ok_or_else(truncated)
    }

    #[inline(never)]
    fn array(&mut self) -> Result<Items<'_, 'de>> {
        let length = decode::read_array_len(&mut self.input)?;
        self.enter(length)
    }

    #[inline(never)]
    fn map(&mut self) -> Result<Items<'_, 'de>> {
        let length = decode::read_map_len(&mut self.input)?;
        self.enter(length)
    }

    fn enter(&mut self, length: u32) -> Result<Items<'_, 'de>> {
        self.depth += 1;
        if self.depth >= MAX_DEPTH {
            return Err(Error::DepthLimitExceeded);
        }
        Ok(Items { decoder: self, length, read: 0 })
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        rmp_serde::Deserializer::new(&mut self.input).deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 f32 f64 char unit ignored_any
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_u64(visitor)
    }

    #[inline(never)]
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(decode::read_int(&mut self.input)?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        rmp_serde::Deserializer::new(&mut self.input).deserialize_u128(visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        rmp_serde::Deserializer::new(&mut self.input).deserialize_i128(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        rmp_serde::Deserializer::new(&mut self.input).deserialize_unit_struct(name, visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.string()?)
    }

    #[inline(never)]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = decode::read_bin_len(&mut self.input)?;
        visitor.visit_borrowed_bytes(self.take(length)?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.skip(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.array()?;
        let value = visitor.visit_seq(&mut items)?;
        items.finish()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.map()?;
        let value = visitor.visit_map(&mut items)?;
        items.finish()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        visitor.visit_enum(Variant { has_content: self.skip(Marker::FixMap(1)), decoder: self })
    }
}

/// The elements of an array, or the entries of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    length: u32,
    read: u32,
}

impl Items<'_, '_> {
    fn finish(self) -> Result<()> {
        self.decoder.depth -= 1;
        if self.read == self.length { Ok(()) } else { Err(Error::LengthMismatch(self.read)) }
    }

    /// Each item takes at least one byte, so a corrupt length cannot cause a huge allocation.
    fn remaining(&self) -> usize {
        self.decoder.input.len().min((self.length - self.read) as usize)
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.read == self.length {
            return Ok(None);
        }
        self.read += 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining())
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining())
    }
}

/// A variant's name alone, or a map from its name to its content.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Decoder<'de>> {
        if !self.has_content {
            return Err(de::Error::invalid_type(de::Unexpected::UnitVariant, &"a variant with content"));
        }
        Ok(self.decoder)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_map(visitor)
    }
}
