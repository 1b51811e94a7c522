//! Copies Skein's package to a machine and installs it.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use super::ssh::SshHost;
use crate::failure::Result;

/// The first bytes of each kind of package, and its name in `install.sh`.
const KINDS: [(&[u8], &str); 3] =
    [(b"!<arch>\n", "deb"), (b"\xed\xab\xee\xdb", "rpm"), (b"\x1f\x8b", "tar.gz")];

pub struct PackageFile {
    kind: &'static str,
    path: PathBuf,
    /// Holds the content of a pipe, which every machine must receive.
    _copy: Option<NamedTempFile>,
}

impl PackageFile {
    pub fn open(path: &Path) -> Result<Self> {
        Self::read(path).map_err(|error| usage!("--package {}: {error}", path.display()))
    }

    fn read(path: &Path) -> io::Result<Self> {
        let (mut file, mut start) = (File::open(path)?, Vec::new());
        file.by_ref().take(8).read_to_end(&mut start)?;
        let known = KINDS.into_iter().find(|(magic, _)| start.starts_with(magic));
        let (_, kind) = known.ok_or_else(|| io::Error::other("not a .deb, .rpm or .tar.gz file"))?;
        if file.metadata()?.is_file() {
            return Ok(Self { kind, path: path.to_owned(), _copy: None });
        }
        let mut copy = NamedTempFile::new()?;
        io::copy(&mut start.chain(file), &mut copy)?;
        Ok(Self { kind, path: copy.path().to_owned(), _copy: Some(copy) })
    }

    pub async fn install(&self, host: &SshHost<'_>) -> Result<()> {
        let unreadable = |error| failed!("cannot read {}: {error}", self.path.display());
        let file = tokio::fs::File::open(&self.path).await.map_err(unreadable)?;
        let (step, bytes) =
            ("installing the package", file.metadata().await.map_err(unreadable)?.len().to_string());
        host.progress(step);
        host.run_with_input(step, include_str!("install.sh"), &[self.kind, &bytes], file).await.map(drop)
    }
}
