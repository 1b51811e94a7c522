//! Labels files so that containers can read them under `SELinux`.

use std::{io, path::Path};

use rustix::{
    fs::{XattrFlags, setxattr},
    io::Errno,
};

/// The label that Docker's `z` mount option sets. It has no categories, because containers share config files.
const CONTAINER_LABEL: &[u8] = b"system_u:object_r:container_file_t:s0";

pub(crate) fn label_for_containers(file: &Path) -> io::Result<()> {
    match setxattr(file, "security.selinux", CONTAINER_LABEL, XattrFlags::empty()) {
        // The file system has one label for all files, which is set when it is mounted.
        Ok(()) | Err(Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
