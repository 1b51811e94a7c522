//! Declares a type's conversions once for both directions, where its fields or variants mirror those of a message.
//!
//! The macros take `Domain <=> v1::Message { name, name as wire_name }`. The types of a field on both sides select its
//! conversion, which is an implementation of [`Field`]. Fields that do not mirror each other follow in
//! `to_wire(value) { field: expression, }` and `from_wire(wire) { field: expression, }`.
//!
//! Invariant: a field or variant that is not listed does not compile.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use prost::UnknownEnumValue;
use skein_common::{InstanceId, NodeId, ServiceId, Timestamp, network::Ipv4Network};

use super::{
    InvalidMessage, duration_from_wire, duration_to_wire, parse, port, required, timestamp_from_wire,
    timestamp_to_wire,
};

/// A domain value that a message holds as a `W`.
pub(super) trait Field<W>: Sized {
    type Error: Into<InvalidMessage>;

    fn to_wire(&self) -> W;
    /// `name` identifies the field in an error.
    fn from_wire(name: &'static str, wire: W) -> Result<Self, Self::Error>;
}

/// An enum that `mirror_enum!` has declared.
pub(super) trait WireEnum: Copy {
    fn number(self) -> i32;
    /// `None` = unspecified.
    fn from_number(number: i32) -> Result<Option<Self>, UnknownEnumValue>;
}

/// Reads a field of which every value is valid.
pub(super) fn unchecked<T: Field<W, Error = Infallible>, W>(wire: W) -> T {
    let Ok(value) = T::from_wire("", wire);
    value
}

/// Reads a field of a message from a peer.
pub(super) fn checked<T: Field<W>, W>(name: &'static str, wire: W) -> Result<T, InvalidMessage> {
    T::from_wire(name, wire).map_err(Into::into)
}

/// The message for a part that is omitted while it has its default value.
pub(super) fn unless_default<'a, T: Default + PartialEq, W: From<&'a T>>(value: &'a T) -> Option<W> {
    (*value != T::default()).then(|| W::from(value))
}

impl From<Infallible> for InvalidMessage {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Implements [`Field`] with one closure for each direction. The second one can fail if it takes the field's name.
macro_rules! field {
    ($domain:ty, $wire:ty, |$value:ident| $to:expr, |$sent:ident| $from:expr $(,)?) => {
        field!(std::convert::Infallible; $domain, $wire, |$value| $to, |_name, $sent| Ok($from));
    };
    ($domain:ty, $wire:ty, |$value:ident| $to:expr, |$name:ident, $sent:ident| $from:expr $(,)?) => {
        field!($crate::InvalidMessage; $domain, $wire, |$value| $to, |$name, $sent| $from);
    };
    ($error:ty; $domain:ty, $wire:ty, |$value:ident| $to:expr, |$name:ident, $sent:ident| $from:expr) => {
        impl $crate::convert::mirrored::Field<$wire> for $domain {
            type Error = $error;

            fn to_wire(&self) -> $wire {
                let $value = self;
                $to
            }

            fn from_wire($name: &'static str, $sent: $wire) -> Result<Self, $error> {
                $from
            }
        }
    };
}

/// Implements `From` in both directions. As a field, an absent message counts as an empty one.
macro_rules! mirror {
    ($domain:ident <=> $wire:ty { $($field:ident $(as $name:ident)?),* $(,)? }) => {
        outgoing!($domain => $wire { $($field $(as $name)?),* });

        impl From<$wire> for $domain {
            fn from(wire: $wire) -> Self {
                Self { $($field: $crate::convert::mirrored::unchecked(wire_field!(wire, $field $(, $name)?)),)* }
            }
        }

        field!($domain, $wire, |value| value.into(), |wire| wire.into());
        field!($domain, Option<$wire>, |value| Some(value.into()), |wire| wire.unwrap_or_default().into());
    };
}

/// Implements `From` for outgoing and `TryFrom` for incoming messages. `in "prefix."` precedes the names in errors.
macro_rules! mirror_checked {
    ($domain:ident <=> $wire:ty { $($fields:tt)* } $(to_wire $($rest:tt)*)?) => {
        mirror_checked!($domain <=> $wire { $($fields)* } in "" $(to_wire $($rest)*)?);
    };
    ($domain:ident <=> $wire:ty { $($fields:tt)* } in $prefix:literal) => {
        mirror_checked!($domain <=> $wire { $($fields)* } in $prefix to_wire(value) {} from_wire(wire) {});
    };
    (
        $domain:ident <=> $wire:ty { $($field:ident $(as $name:ident)?),* $(,)? } in $prefix:literal
        to_wire($value:ident) { $($to:tt)* }
        from_wire($sent:ident) { $($own:ident: $from:expr),* $(,)? }
    ) => {
        outgoing!($domain => $wire { $($field $(as $name)?),* } to_wire($value) { $($to)* });

        impl TryFrom<$wire> for $domain {
            type Error = $crate::InvalidMessage;

            fn try_from($sent: $wire) -> Result<Self, $crate::InvalidMessage> {
                Ok(Self {
                    $($own: $from,)*
                    $($field: $crate::convert::mirrored::checked(
                        wire_name!($prefix, $field $(, $name)?),
                        wire_field!($sent, $field $(, $name)?),
                    )?,)*
                })
            }
        }

        field!($domain, $wire, |value| value.into(), |_name, wire| wire.try_into());
    };
}

/// Implements `From` in both directions, with `None` for an unspecified value, and [`WireEnum`].
macro_rules! mirror_enum {
    ($domain:ident <=> $wire:ty { $($variant:ident $(as $name:ident)?),* $(,)? }) => {
        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                match value {
                    $($domain::$variant => wire_variant!($wire, $variant $(, $name)?),)*
                }
            }
        }

        impl From<$wire> for Option<$domain> {
            #[allow(unreachable_patterns, reason = "a variant may stand for the unspecified value")]
            fn from(wire: $wire) -> Self {
                match wire {
                    $(wire_variant!($wire, $variant $(, $name)?) => Some($domain::$variant),)*
                    <$wire>::Unspecified => None,
                }
            }
        }

        impl $crate::convert::mirrored::WireEnum for $domain {
            fn number(self) -> i32 {
                <$wire>::from(self).into()
            }

            fn from_number(number: i32) -> Result<Option<Self>, prost::UnknownEnumValue> {
                <$wire>::try_from(number).map(Into::into)
            }
        }
    };
}

/// Implements `From` for outgoing messages only, where incoming ones need defaults or a list of violations.
macro_rules! outgoing {
    ($domain:ident => $wire:ty { $($fields:tt)* }) => {
        outgoing!($domain => $wire { $($fields)* } to_wire(value) {});
    };
    (
        $domain:ident => $wire:ty { $($field:ident $(as $name:ident)?),* $(,)? }
        to_wire($value:ident) { $($to:tt)* }
    ) => {
        impl From<&$domain> for $wire {
            fn from($value: &$domain) -> Self {
                $(let $field = $crate::convert::mirrored::Field::to_wire(&$value.$field);)*
                Self { $($($name:)? $field,)* $($to)* }
            }
        }

        impl From<$domain> for $wire {
            #[inline]
            fn from(value: $domain) -> Self {
                Self::from(&value)
            }
        }
    };
}

/// A struct literal that moves the listed fields out of a message. Every value of those must be valid.
macro_rules! incoming {
    ($wire:ident => $domain:ident { $($field:ident),* $(,)? } with { $($own:tt)* }) => {
        $domain { $($field: $crate::convert::mirrored::unchecked($wire.$field),)* $($own)* }
    };
}

// These three take the last of their names, which is the one after `as` if there is one.
macro_rules! wire_field {
    ($wire:ident, $name:ident) => {
        $wire.$name
    };
    ($wire:ident, $own:ident, $name:ident) => {
        $wire.$name
    };
}

macro_rules! wire_name {
    ($prefix:literal, $name:ident) => {
        concat!($prefix, stringify!($name))
    };
    ($prefix:literal, $own:ident, $name:ident) => {
        concat!($prefix, stringify!($name))
    };
}

macro_rules! wire_variant {
    ($wire:ty, $name:ident) => {
        <$wire>::$name
    };
    ($wire:ty, $own:ident, $name:ident) => {
        <$wire>::$name
    };
}

field!(bool, bool, |value| *value, |wire| wire);
field!(u32, u32, |value| *value, |wire| wire);
field!(u64, u64, |value| *value, |wire| wire);
field!(i64, i64, |value| *value, |wire| wire);
field!(String, String, |text| text.clone(), |wire| wire);
field!(BTreeSet<String>, Vec<String>, |set| set.iter().cloned().collect(), |wire| wire.into_iter().collect());

// An empty string and the number 0 mean that the value is absent.
field!(Option<String>, String, |text| text.clone().unwrap_or_default(), |wire| {
    Some(wire).filter(|text| !text.is_empty())
});
field!(Option<u16>, u32, |number| number.unwrap_or(0).into(), |name, wire| {
    port(name, wire).map(|number| Some(number).filter(|number| *number > 0))
});

field!(u32, Option<u32>, |number| Some(*number), |name, wire| required(name, wire));
field!(u16, u32, |number| u32::from(*number), |name, wire| port(name, wire));
field!(u8, u32, |number| u32::from(*number), |name, wire| {
    u8::try_from(wire).map_err(|error| InvalidMessage::invalid(name, error))
});

field!(InstanceId, String, |id| id.to_string(), |name, wire| parse(name, &wire));
field!(NodeId, String, |id| id.to_string(), |name, wire| parse(name, &wire));
field!(ServiceId, String, |id| id.to_string(), |name, wire| parse(name, &wire));
field!(IpAddr, String, |address| address.to_string(), |name, wire| parse(name, &wire));
field!(Ipv4Addr, String, |address| address.to_string(), |name, wire| parse(name, &wire));
field!(Ipv4Network, String, |range| range.to_string(), |name, wire| parse(name, &wire));

field!(Duration, prost_types::Duration, |time| duration_to_wire(*time), |name, wire| {
    duration_from_wire(name, wire)
});
field!(Duration, Option<prost_types::Duration>, |time| Some(duration_to_wire(*time)), |name, wire| {
    duration_from_wire(name, required(name, wire)?)
});
field!(Timestamp, prost_types::Timestamp, |at| timestamp_to_wire(*at), |name, wire| {
    timestamp_from_wire(name, wire)
});
field!(Timestamp, Option<prost_types::Timestamp>, |at| Some(timestamp_to_wire(*at)), |name, wire| {
    timestamp_from_wire(name, required(name, wire)?)
});

impl<T: Field<W>, W> Field<Option<W>> for Option<T> {
    type Error = T::Error;

    fn to_wire(&self) -> Option<W> {
        self.as_ref().map(T::to_wire)
    }

    fn from_wire(name: &'static str, wire: Option<W>) -> Result<Self, T::Error> {
        wire.map(|wire| T::from_wire(name, wire)).transpose()
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Vec<T> {
    type Error = T::Error;

    fn to_wire(&self) -> Vec<W> {
        self.iter().map(T::to_wire).collect()
    }

    fn from_wire(name: &'static str, wire: Vec<W>) -> Result<Self, T::Error> {
        // Unlike `collect`, this allocates the exact size, and compiles to little code.
        let mut all = Self::with_capacity(wire.len());
        for one in wire {
            all.push(T::from_wire(name, one)?);
        }
        Ok(all)
    }
}

impl<T: Field<W>, W> Field<HashMap<String, W>> for BTreeMap<String, T> {
    type Error = T::Error;

    fn to_wire(&self) -> HashMap<String, W> {
        self.iter().map(|(key, value)| (key.clone(), T::to_wire(value))).collect()
    }

    fn from_wire(name: &'static str, wire: HashMap<String, W>) -> Result<Self, T::Error> {
        wire.into_iter().map(|(key, value)| T::from_wire(name, value).map(|value| (key, value))).collect()
    }
}

/// The value is required, and must be known.
impl<T: WireEnum> Field<i32> for T {
    type Error = InvalidMessage;

    fn to_wire(&self) -> i32 {
        self.number()
    }

    fn from_wire(name: &'static str, wire: i32) -> Result<Self, InvalidMessage> {
        required(name, T::from_number(wire).map_err(|error| InvalidMessage::invalid(name, error))?)
    }
}
