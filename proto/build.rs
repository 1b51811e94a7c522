//! Fails the build if the code in `generated` is out of date with the `.proto` files.
//!
//! The generator rejects a call that does not declare its access level, so such a call cannot be compiled.

#[path = "generator/src/sources.rs"]
mod sources;

use std::{fs, io, path::Path};

fn main() -> io::Result<()> {
    let recorded = format!("generated/{}", sources::CHECKSUM_FILE);
    for path in sources::FOLDERS.into_iter().chain([recorded.as_str()]) {
        println!("cargo::rerun-if-changed={path}");
    }
    if fs::read_to_string(recorded)?.trim() != sources::checksum(Path::new("."))? {
        println!("cargo::error=a .proto file has changed since its code was generated: run make proto");
    }
    Ok(())
}
