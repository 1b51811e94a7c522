//! Embeds a digest of the engine's and the rig's sources, so that a running gate never credits sources that were edited since.

use std::process::Command;

const SOURCES: [&str; 4] = ["../../agent/storage/src", "../../agent/storage/protocol/src", "src", "guest"];

fn main() -> std::io::Result<()> {
    let script = "find \"$@\" -type f | LC_ALL=C sort | xargs cat | sha256sum | cut -c 1-8";
    let digest = Command::new("sh").args(["-c", script, "-"]).args(SOURCES).output()?.stdout;
    if digest.is_empty() {
        return Err(std::io::Error::other("cannot compute a digest: install coreutils"));
    }
    println!("cargo:rustc-env=ENGINE_DIGEST={}", String::from_utf8_lossy(&digest).trim());
    for directory in SOURCES {
        println!("cargo:rerun-if-changed={directory}");
    }
    Ok(())
}
