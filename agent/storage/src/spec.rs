//! Reads the files that assign copies to this node.

use std::{fs, io};

use skein_storage_protocol::Spec;
use skein_storage_protocol::paths::{SPECS, is_device_name, spec_file};

pub fn read(name: &str) -> io::Result<Spec> {
    if !is_device_name(name) {
        return Err(io::Error::other(format!("{name:?} is not the name of a device")));
    }
    Ok(serde_json::from_slice(&fs::read(spec_file(name))?)?)
}

/// Returns the names of the devices that have a spec.
pub fn names() -> io::Result<Vec<String>> {
    let files = fs::read_dir(SPECS)?.collect::<io::Result<Vec<_>>>()?;
    Ok(files
        .iter()
        .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
        .collect())
}
