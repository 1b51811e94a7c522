//! Verifies a password against a hash from an htpasswd file. The weak formats exist for files that come from Traefik.

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use skein_common::access::htpasswd::PasswordHash;

/// Blocks for up to a second.
pub(super) fn matches(password: &[u8], hash: &PasswordHash) -> bool {
    let (computed, expected) = match hash {
        PasswordHash::Bcrypt(hash) => return bcrypt::verify(password, hash).unwrap_or(false),
        PasswordHash::Apr1 { salt, digest } => (apr1(password, salt.as_bytes()), digest),
        PasswordHash::Sha1(expected) => {
            (BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)), expected)
        }
    };
    // Blinded, so that the duration of the comparison reveals nothing.
    let blind = rand::random::<u128>();
    let blinded = |text: &str| digest(&SHA256, format!("{blind}{text}").as_bytes());
    blinded(&computed).as_ref() == blinded(expected).as_ref()
}

/// Apache's variant of md5crypt.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The bytes of the digest in the order in which they are encoded, least significant first.
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let lengths = (0..usize::BITS).map(|shift| password.len() >> shift).take_while(|length| *length > 0);
    input.extend(lengths.map(|length| if length % 2 == 1 { 0 } else { password[0] }));
    let sum = (0..1000).fold(Md5::digest(input), |sum, round| {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless = |divisor: i32, part| if round % divisor == 0 { &[][..] } else { part };
        Md5::digest([first, unless(3, salt), unless(7, password), last].concat())
    });
    let bits = u128::from_le_bytes(ORDER.map(|position| sum[position]));
    (0..22).map(|digit| char::from(ALPHABET[((bits >> (6 * digit)) & 63) as usize])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_from_openssl_and_libcrypt_are_verified() {
        for (password, hash) in [
            ("", "$apr1$.8Q3Tv3g$iSwTNPBXENve/E80lbqX.0"),
            ("wonder", "$apr1$fe1gGDjN$oh2voiSDJ5Afy/Xupep9A."),
            ("a password of more than sixteen bytes", "$apr1$lKEB0j9L$6GlswC8YLGJTUVpIO/JRP1"),
            ("wonder", "{SHA}w3QkzGJswDXW5OKZHAJw0FELjfM="),
            ("wonder", "$2y$04$abcdefghijklmnopqrstuuetGRvO6QNMBbbIoo5tpQkbPXg26U9Qu"),
        ] {
            let users = skein_common::access::htpasswd::parse(format!("alice:{hash}").as_bytes()).unwrap();
            assert!(matches(password.as_bytes(), &users["alice"]), "{hash}");
            assert!(!matches(b"Wonder", &users["alice"]), "{hash}");
        }
    }
}
