//! Loop devices, which are found by their backing file and never by a remembered number.

use std::path::Path;
use std::{fs, io};

use super::tools::Tools;

/// Marks the helper's devices, because an operator may bind the same file to read it. It is far above any volume's size.
const SIZE_LIMIT: &str = "375123456789012480";

/// Returns a path such as `/dev/loop3`.
pub fn find(file: &str) -> io::Result<Option<String>> {
    // The kernel reports the path without symbolic links.
    let file = fs::canonicalize(file)?;
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        let read = |name| fs::read_to_string(entry.path().join("loop").join(name)).unwrap_or_default();
        if Path::new(read("backing_file").trim_end()) == file && read("sizelimit").trim_end() == SIZE_LIMIT {
            return Ok(Some(format!("/dev/{}", entry.file_name().display())));
        }
    }
    Ok(None)
}

fn attribute(device: &str, name: &str) -> String {
    format!("{}/{name}", device.replacen("/dev/", "/sys/block/", 1))
}

/// Works for any block device.
pub fn size_mib(device: &str) -> io::Result<u64> {
    let sectors: u64 =
        fs::read_to_string(attribute(device, "size"))?.trim().parse().map_err(io::Error::other)?;
    Ok(sectors >> 11)
}

pub fn is_held_by(file: &str, holder: &str) -> io::Result<bool> {
    find(file)?
        .map_or(Ok(false), |device| Path::new(&attribute(&device, "holders")).join(holder).try_exists())
}

pub fn bind(tools: &Tools, file: &str) -> io::Result<()> {
    if find(file)?.is_none() {
        tools.run(&format!("losetup --find --direct-io=on --sizelimit {SIZE_LIMIT} {file}"))?;
    }
    let device = find(file)?.ok_or_else(|| io::Error::other(format!("losetup did not bind {file}")))?;
    // With buffered I/O, writing back one page would dirty another, which can deadlock under memory pressure.
    if fs::read_to_string(attribute(&device, "loop/dio"))?.trim() != "1" {
        return Err(io::Error::other(format!("{file} does not support direct I/O with 512-byte sectors")));
    }
    // A page that changes while it is written would reach the two copies with different contents. Some versions of
    // DRBD prevent that only if the device below them asks for it.
    fs::write(attribute(&device, "queue/stable_writes"), "1")?;
    // A discard would punch a hole, and give up the space that is reserved for the volume. This also turns requests
    // for zeros into ordinary writes, which the file's synchronous attribute makes durable.
    fs::write(attribute(&device, "queue/discard_max_bytes"), "0")
}

pub fn unbind(tools: &Tools, file: &str) -> io::Result<()> {
    find(file)?.map_or(Ok(()), |device| tools.run(&format!("losetup --detach {device}")))
}
