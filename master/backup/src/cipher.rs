//! Encrypts the blocks of a backup.
//!
//! Invariant: a nonce is never reused, because each file has its own key, derived from the cluster key and a random
//! salt, and each block has a sequence number. The header and the end of the file are authenticated together with the
//! blocks, so a block cannot be reordered, dropped or moved to another file.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use skein_security::ClusterKey;

/// Bytes that encryption adds to a block.
pub(crate) const TAG: usize = 16;
/// Distinguishes this key from others that are derived from the cluster key.
const PURPOSE: &str = "backup";

/// The key of one backup file. It opens no other file.
#[derive(Clone, PartialEq, Eq)]
pub struct FileKey([u8; 32]);

impl FileKey {
    /// Derives the key of the file with this salt.
    #[must_use]
    pub fn of(cluster: &ClusterKey, salt: &str) -> Self {
        Self(cluster.derive(PURPOSE, salt.as_bytes()))
    }

    /// Like [`FileKey::of`], for a file that may predate the current cluster key. `id` comes from the file's header: it
    /// is a prefix of the pin of the cluster key at that time.
    #[must_use]
    pub fn of_file(cluster: &ClusterKey, id: &str, salt: &str) -> Self {
        Self(cluster.derive_as(id, PURPOSE, salt.as_bytes()))
    }

    /// `None` if these are not 32 bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(bytes.try_into().ok()?))
    }

    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl std::fmt::Debug for FileKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileKey(..)")
    }
}

/// Encrypts or decrypts the blocks of one file, in their order.
pub(crate) struct Cipher {
    key: Option<LessSafeKey>,
    header: String,
    next: u64,
}

impl Cipher {
    pub(crate) fn new(key: &FileKey, header: &str) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &key.0).ok().map(LessSafeKey::new);
        Self { key, header: header.to_owned(), next: 0 }
    }

    fn nonce(&mut self, is_last: bool) -> Nonce {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&self.next.to_le_bytes());
        bytes[8] = u8::from(is_last);
        self.next += 1;
        Nonce::assume_unique_for_key(bytes)
    }

    /// Returns whether the block was encrypted.
    pub(crate) fn seal(&mut self, block: &mut Vec<u8>, is_last: bool) -> bool {
        let (nonce, header) = (self.nonce(is_last), Aad::from(self.header.as_bytes()));
        let key = self.key.as_ref();
        key.is_some_and(|key| key.seal_in_place_append_tag(nonce, header, block).is_ok())
    }

    /// Returns whether the block could be decrypted.
    pub(crate) fn open(&mut self, block: &mut Vec<u8>, is_last: bool) -> bool {
        let (nonce, header) = (self.nonce(is_last), Aad::from(self.header.as_bytes()));
        let opened = self.key.as_ref().and_then(|key| key.open_in_place(nonce, header, block).ok());
        let length = opened.map(|content| content.len());
        block.truncate(length.unwrap_or(0));
        length.is_some()
    }
}
