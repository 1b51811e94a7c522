//! Ends the build when the code in `generated` was not made from the present `.proto` files.
//!
//! The generator refuses a call that declares no access, so such a call cannot be compiled.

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
