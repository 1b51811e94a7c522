//! Compares both directions with `rmp_serde`.

use std::{collections::BTreeMap, ffi::CString, io, net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Empty;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(Length, f32);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Length(i16);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    /// A `CString` is encoded as a byte string.
    Wrapped(Pair, CString),
    Unit,
    Numbers(u8, i64, f64, u128, i128),
    Others(bool, char, (), Empty, IpAddr, Duration),
    Struct {
        name: Option<String>,
        map: BTreeMap<u32, [u8; 2]>,
    },
    List(Vec<Shape>),
}

fn every_shape() -> Shape {
    Shape::List(vec![
        Shape::Wrapped(Pair(Length(300), 2.0), c"bytes".into()),
        Shape::Unit,
        Shape::Numbers(200, i64::MIN, 0.5, u128::MAX, -1),
        Shape::Others(true, 'é', (), Empty, [1; 16].into(), Duration::from_millis(1_500)),
        Shape::Struct { name: Some("é".repeat(20)), map: [(70_000, [1, 255])].into() },
        Shape::Struct { name: None, map: BTreeMap::new() },
    ])
}

#[test]
fn values_round_trip_and_truncated_input_is_rejected() {
    let bytes = rmp_serde::to_vec_named(&every_shape()).unwrap();
    assert_eq!(split_first(&[&bytes[..], b"rest"].concat()).unwrap(), (every_shape(), &b"rest"[..]));
    for length in 0..bytes.len() {
        assert!(split_first::<Shape>(&bytes[..length]).is_err(), "{length} bytes");
    }
}

#[test]
fn corrupt_input_is_rejected_or_decoded_as_by_rmp_serde() {
    let original = rmp_serde::to_vec_named(&every_shape()).unwrap();
    for (at, byte) in (0..original.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        let mut bytes = original.clone();
        bytes[at] = byte;
        if let Ok((shape, _)) = split_first::<Shape>(&bytes) {
            assert_eq!(rmp_serde::from_slice(&bytes).ok(), Some(shape), "{byte:#x} at {at}");
        }
    }
}

#[test]
fn unknown_fields_are_skipped() {
    #[derive(Deserialize)]
    struct Older {
        known: Shape,
    }
    let newer = BTreeMap::from([("added", every_shape()), ("known", Shape::Unit)]);
    let bytes = rmp_serde::to_vec_named(&newer).unwrap();
    assert_eq!(split_first::<Older>(&bytes).unwrap().0.known, Shape::Unit);
}

#[test]
fn nesting_is_limited() {
    #[derive(Debug, Deserialize)]
    struct Nested(#[expect(dead_code)] Vec<Nested>);
    assert!(matches!(split_first::<Nested>(&[0x91; 5_000]), Err(DecodeError::DepthLimitExceeded)));
}

#[test]
fn the_bytes_are_those_of_rmp_serde() {
    // The last value takes several chunks.
    for length in [0, 15, 16, 2_000] {
        let value: Vec<_> = (0..length).map(|_| every_shape()).collect();
        let expected = rmp_serde::to_vec_named(&value).unwrap();
        let (mut appended, mut written) = (vec![7], Vec::new());
        append(&mut appended, &value).unwrap();
        write(&mut written, &value).unwrap();
        assert!(appended.split_first() == Some((&7, &expected)) && written == expected, "{length} items");
    }
}

#[test]
fn the_error_of_a_writer_is_returned_unchanged() {
    for length in [1, 2_000] {
        let value: Vec<_> = (0..length).map(|_| every_shape()).collect();
        assert_eq!(write(&mut &mut [0; 10][..], &value).unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
