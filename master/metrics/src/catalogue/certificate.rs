//! Computes the expiry times of route certificates.
//!
//! Invariant: a config may contain anything. If it does not contain a certificate, it yields no metric. Certificates
//! are validated by the balancers, not here.

use skein_common::{Timestamp, metric::Labels};

use super::{ClusterFacts, Samples};

/// Maximum number of bytes of PEM data that are read.
const MAX_PEM_BYTES: usize = 64 * 1024;

pub(super) fn write(samples: &mut Samples, facts: &ClusterFacts<'_>) {
    for service in facts.state.services().filter(|service| !service.deleting) {
        for tls in service.spec.routes.iter().filter_map(|route| route.tls.as_ref()) {
            let config = tls.certificate.id.and_then(|id| facts.state.config(id));
            let ends = config.and_then(|config| ends_at(&config.spec.content));
            let Some((config, ends)) = config.zip(ends) else { continue };
            let labels = Labels::from([
                ("certificate", config.spec.name.clone()),
                ("service", service.spec.name.clone()),
            ]);
            #[allow(clippy::cast_precision_loss)] // Seconds since 1970.
            samples.put(
                "skein_certificate_expiry_timestamp_seconds",
                &labels,
                (ends.unix_ms() / 1000) as f64,
            );
        }
    }
}

/// The expiry time of the first certificate in PEM data.
fn ends_at(pem: &[u8]) -> Option<Timestamp> {
    let pem = std::str::from_utf8(pem.get(..MAX_PEM_BYTES).unwrap_or(pem)).ok()?;
    let (_, rest) = pem.split_once("-----BEGIN CERTIFICATE-----")?;
    let (body, _) = rest.split_once("-----END CERTIFICATE-----")?;
    not_after(&base64(body)?)
}

fn base64(text: &str) -> Option<Vec<u8>> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bytes, mut bits, mut count) = (Vec::new(), 0u32, 0u32);
    for letter in text.bytes().filter(|byte| !byte.is_ascii_whitespace()).take_while(|byte| *byte != b'=') {
        let value = ALPHABET.iter().position(|known| *known == letter)?;
        bits = bits << 6 | u32::try_from(value).ok()?;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count & 0xff).ok()?);
        }
    }
    Some(bytes)
}

const SEQUENCE: u8 = 0x30;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
/// `[0]`: the version, which is missing in certificates of version 1.
const VERSION: u8 = 0xa0;

/// Reads one DER value. Returns its tag, its content, and the remaining data.
fn value(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (kind, rest) = der.split_first()?;
    let (first, rest) = rest.split_first()?;
    let (length, rest) = if *first < 0x80 {
        (usize::from(*first), rest)
    } else {
        let bytes = usize::from(*first & 0x7f);
        let (length, rest) = rest.split_at_checked(bytes).filter(|_| (1..=4).contains(&bytes))?;
        (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
    };
    let (inside, rest) = rest.split_at_checked(length)?;
    Some((*kind, inside, rest))
}

/// Certificate → tbsCertificate → (version) serial, algorithm, issuer, validity → notAfter.
fn not_after(certificate: &[u8]) -> Option<Timestamp> {
    let sequence = |(kind, inside, rest)| (kind == SEQUENCE).then_some((inside, rest));
    let (certificate, _) = value(certificate).and_then(sequence)?;
    let (mut rest, _) = value(certificate).and_then(sequence)?;
    if rest.first() == Some(&VERSION) {
        rest = value(rest)?.2;
    }
    for _ in ["serial", "algorithm", "issuer"] {
        rest = value(rest)?.2;
    }
    let (validity, _) = value(rest).and_then(sequence)?;
    let (_, _, after) = value(validity)?;
    let (kind, text, _) = value(after)?;
    time(kind, std::str::from_utf8(text).ok()?)
}

/// `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`.
fn time(kind: u8, text: &str) -> Option<Timestamp> {
    let digits = text.strip_suffix('Z').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    let number = |from: usize, to: usize| digits.get(from..to)?.parse::<u64>().ok();
    let (year, rest) = match (kind, digits.len()) {
        (UTC_TIME, 12) => (number(0, 2).map(|year| if year < 50 { 2000 + year } else { 1900 + year })?, 2),
        (GENERALIZED_TIME, 14) => (number(0, 4)?, 4),
        _ => return None,
    };
    let part = |at: usize| number(rest + 2 * at, rest + 2 * at + 2);
    let days = days_since_1970(year, part(0)?, part(1)?)?;
    let seconds = days * 86_400 + part(2)? * 3_600 + part(3)? * 60 + part(4)?;
    Some(Timestamp::from_unix_ms(seconds * 1_000))
}

/// Days from civil (Howard Hinnant).
fn days_since_1970(year: u64, month: u64, day: u64) -> Option<u64> {
    if !(1970..=9999).contains(&year) || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    let year = if month <= 2 { year - 1 } else { year };
    let (era, of_era) = (year / 400, year % 400);
    let shifted = (month + 9) % 12;
    let day_of_year = (153 * shifted + 2) / 5 + day - 1;
    let day_of_era = of_era * 365 + of_era / 4 - of_era / 100 + day_of_year;
    (era * 146_097 + day_of_era).checked_sub(719_468)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Created with `openssl req -x509 -newkey ed25519 -subj /CN=x -days 36500` and `... -days 30`.
    const LATE: &str = include_str!("certificate/late.pem");
    const SOON: &str = include_str!("certificate/soon.pem");

    #[test]
    fn the_end_of_a_certificate_is_read() {
        for (pem, expected) in [(LATE, "2126-10-31T04:15:57.000Z"), (SOON, "2026-12-24T04:15:57.000Z")] {
            let text = format!("some words\n{pem}\n{LATE}");
            assert_eq!(ends_at(text.as_bytes()).map(|at| at.to_string()), Some(expected.to_owned()));
        }
        for at in 0..SOON.len() {
            let _ = ends_at(&SOON.as_bytes()[..at]);
            let _ = ends_at(SOON.replace(&SOON[at..=at], "A").as_bytes());
        }
        assert_eq!(ends_at(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"), None);
    }
}
