//! Copies Skein's package to a machine and installs it.

use std::{fs, path::Path};

use super::ssh::SshHost;
use crate::failure::Failure;

/// The first bytes of each kind of package, and its name in `install.sh`.
const KINDS: [(&[u8], &str); 3] =
    [(b"!<arch>\n", "deb"), (b"\xed\xab\xee\xdb", "rpm"), (b"\x1f\x8b", "tar.gz")];

pub struct PackageFile {
    kind: &'static str,
    content: Vec<u8>,
}

impl PackageFile {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let invalid = |cause: &str| Failure::Usage(format!("--package {}: {cause}", path.display()));
        let content = fs::read(path).map_err(|error| invalid(&error.to_string()))?;
        let known = KINDS.into_iter().find(|(magic, _)| content.starts_with(magic));
        let (_, kind) = known.ok_or_else(|| invalid("not a .deb, .rpm or .tar.gz file"))?;
        Ok(Self { kind, content })
    }

    pub async fn install(&self, host: &SshHost<'_>) -> Result<(), Failure> {
        let (step, bytes) = ("installing the package", self.content.len().to_string());
        host.progress(step);
        host.run(step, include_str!("install.sh"), &[self.kind, &bytes], &self.content).await.map(drop)
    }
}
