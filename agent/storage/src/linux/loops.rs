//! Loop devices, which are found by their backing file and never by a remembered number.

use std::path::Path;
use std::{fs, io};

use super::tools::Tools;

/// Returns a path such as `/dev/loop3`.
pub fn find(file: &str) -> io::Result<Option<String>> {
    // The kernel reports the path without symbolic links.
    let file = fs::canonicalize(file)?;
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        let backing = fs::read_to_string(entry.path().join("loop/backing_file")).unwrap_or_default();
        if Path::new(backing.trim_end()) == file {
            return Ok(Some(format!("/dev/{}", entry.file_name().display())));
        }
    }
    Ok(None)
}

fn attribute(device: &str, name: &str) -> String {
    format!("{}/{name}", device.replacen("/dev/", "/sys/block/", 1))
}

pub fn is_held_by(file: &str, holder: &str) -> io::Result<bool> {
    find(file)?
        .map_or(Ok(false), |device| Path::new(&attribute(&device, "holders")).join(holder).try_exists())
}

pub fn bind(tools: &Tools, file: &str) -> io::Result<()> {
    if find(file)?.is_none() {
        tools.run(&format!("losetup --find --direct-io=on {file}"))?;
    }
    let device = find(file)?.ok_or_else(|| io::Error::other(format!("losetup did not bind {file}")))?;
    // With buffered I/O, writing back one page would dirty another, which can deadlock under memory pressure.
    if fs::read_to_string(attribute(&device, "loop/dio"))?.trim() != "1" {
        return Err(io::Error::other(format!("{file} does not support direct I/O with 512-byte sectors")));
    }
    // A discard would punch a hole, and give up the space that is reserved for the volume.
    fs::write(attribute(&device, "queue/discard_max_bytes"), "0")
}

pub fn unbind(tools: &Tools, file: &str) -> io::Result<()> {
    find(file)?.map_or(Ok(()), |device| tools.run(&format!("losetup --detach {device}")))
}
