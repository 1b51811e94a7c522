//! Reads X.509 certificates that users provide.

use skein_common::Timestamp;
use x509_parser::pem::Pem;

/// Only this much of the input is read.
const MAX_PEM_BYTES: usize = 64 * 1024;

/// Returns the expiry time of the first certificate in a PEM file, or `None` if the file has no valid certificate.
#[must_use]
pub fn expiry(pem: &[u8]) -> Option<Timestamp> {
    let blocks = Pem::iter_from_buffer(pem.get(..MAX_PEM_BYTES).unwrap_or(pem));
    let block = blocks.map_while(Result::ok).find(|block| block.label == "CERTIFICATE")?;
    let seconds = block.parse_x509().ok()?.validity().not_after.timestamp();
    Some(Timestamp::from_unix_ms(u64::try_from(seconds).ok()?.checked_mul(1000)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Created with `openssl req -x509 -newkey ed25519 -subj /CN=x -days 36500` and `... -days 30`.
    const LATE: &str = include_str!("certificate/late.pem");
    const SOON: &str = include_str!("certificate/soon.pem");

    #[test]
    fn the_expiry_of_the_first_certificate_is_read() {
        for (pem, expected) in [(LATE, "2126-10-31T04:15:57.000Z"), (SOON, "2026-12-24T04:15:57.000Z")] {
            let text = format!("some words\n-----BEGIN OTHER-----\nAAAA\n-----END OTHER-----\n{pem}\n{LATE}");
            for text in [text.clone(), text.replace('\n', "\r\n")] {
                assert_eq!(expiry(text.as_bytes()).map(|at| at.to_string()).as_deref(), Some(expected));
            }
        }
        for at in 0..SOON.len() {
            let _ = expiry(&SOON.as_bytes()[..at]);
            let _ = expiry(SOON.replace(&SOON[at..=at], "A").as_bytes());
        }
        assert_eq!(expiry(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"), None);
    }
}
