//! The kernel messages for IPv4 interface addresses, as described in rtnetlink(7).
//!
//! They are defined here because a library that covers all of rtnetlink took 4 % of Skein's compile time.
//! `netlink-packet-core` reads and writes the netlink headers and attributes.

use std::net::Ipv4Addr;

use netlink_packet_core::{
    DecodeError, DefaultNla, Emitable as _, NetlinkDeserializable, NetlinkHeader, NetlinkPayload,
    NetlinkSerializable, NlasIterator,
};

/// Size of `struct ifaddrmsg`, which precedes the attributes.
const HEAD: usize = 8;
const AF_INET: u8 = 2;
/// The address is only valid on this machine.
const RT_SCOPE_HOST: u8 = 254;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_LABEL: u16 = 3;

/// The netlink message type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressMessageKind {
    New = 20,
    Delete = 21,
    Get = 22,
}

/// An address with its label, or a request for all addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressMessage {
    kind: u16,
    prefix_length: u8,
    scope: u8,
    interface: u32,
    pub address: Option<Ipv4Addr>,
    pub label: String,
}

impl AddressMessage {
    /// A request for the addresses of all interfaces.
    pub const fn all() -> Self {
        Self {
            kind: AddressMessageKind::Get as u16,
            prefix_length: 0,
            scope: 0,
            interface: 0,
            address: None,
            label: String::new(),
        }
    }

    /// Adds or removes a single address that is not visible outside this machine.
    pub fn of_machine(kind: AddressMessageKind, interface: u32, address: Ipv4Addr, label: &str) -> Self {
        let (address, label) = (Some(address), label.to_owned());
        Self { kind: kind as u16, prefix_length: 32, scope: RT_SCOPE_HOST, interface, address, label }
    }

    fn attributes(&self) -> Vec<DefaultNla> {
        let Some(address) = self.address else { return Vec::new() };
        let address = address.octets().to_vec();
        vec![
            DefaultNla::new(IFA_ADDRESS, address.clone()),
            DefaultNla::new(IFA_LOCAL, address),
            DefaultNla::new(IFA_LABEL, [self.label.as_bytes(), &[0]].concat()),
        ]
    }
}

impl From<AddressMessage> for NetlinkPayload<AddressMessage> {
    fn from(message: AddressMessage) -> Self {
        Self::InnerMessage(message)
    }
}

impl NetlinkSerializable for AddressMessage {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        HEAD + self.attributes().as_slice().buffer_len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        let (head, attributes) = buffer.split_at_mut(HEAD);
        head[..4].copy_from_slice(&[AF_INET, self.prefix_length, 0, self.scope]);
        head[4..].copy_from_slice(&self.interface.to_ne_bytes());
        self.attributes().as_slice().emit(attributes);
    }
}

impl NetlinkDeserializable for AddressMessage {
    type Error = DecodeError;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        let Some(([_, prefix_length, _, scope, interface @ ..], attributes)) =
            payload.split_first_chunk::<HEAD>()
        else {
            return Err(DecodeError::from(format!("address message is too short: {} bytes", payload.len())));
        };
        let mut message = Self {
            kind: header.message_type,
            prefix_length: *prefix_length,
            scope: *scope,
            interface: u32::from_ne_bytes(*interface),
            address: None,
            label: String::new(),
        };
        for attribute in NlasIterator::new(attributes) {
            let attribute = attribute?;
            let value = attribute.value();
            match attribute.kind() {
                IFA_LOCAL => message.address = <[u8; 4]>::try_from(value).ok().map(Ipv4Addr::from),
                IFA_LABEL => {
                    message.label = String::from_utf8_lossy(value).trim_end_matches('\0').to_owned();
                }
                _ => {}
            }
        }
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> NetlinkHeader {
        let mut header = NetlinkHeader::default();
        header.message_type = AddressMessageKind::New as u16;
        header
    }

    #[test]
    fn message_encoding_matches_the_kernel_format() {
        let address = Ipv4Addr::new(198, 51, 100, 77);
        let message = AddressMessage::of_machine(AddressMessageKind::New, 1, address, "lo:a");
        let mut bytes = vec![0xff; message.buffer_len()];
        message.serialize(&mut bytes);
        let number = |number: u16| number.to_ne_bytes();
        let expected = [
            &[2, 32, 0, 254][..],
            &1_u32.to_ne_bytes(),
            &[number(8), number(1)].concat(),
            &[198, 51, 100, 77],
            &[number(8), number(2)].concat(),
            &[198, 51, 100, 77],
            &[number(9), number(3)].concat(),
            b"lo:a\0\0\0\0",
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(AddressMessage::deserialize(&header(), &bytes).unwrap(), message);
    }

    #[test]
    fn corrupt_messages_are_errors() {
        let message = AddressMessage::of_machine(AddressMessageKind::New, 1, Ipv4Addr::LOCALHOST, "lo");
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        for length in (0..HEAD).chain([HEAD + 1, HEAD + 6]) {
            assert!(AddressMessage::deserialize(&header(), &bytes[..length]).is_err(), "{length} bytes");
        }
    }
}
