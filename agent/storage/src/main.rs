//! The entry point of `skein-storage`, both as a service and as the handler that DRBD starts.

use std::process::ExitCode;

use skein_storage::linux::{self, LinuxHost};
use skein_storage::{daemon, handler};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [command] if command == "run" => {
            linux::claim_module().and_then(|()| daemon::run(LinuxHost::open)).map(|never| match never {})
        }
        [command] if command == "check" => {
            serde_json::to_writer(std::io::stdout(), &linux::support()).map(|()| 0).map_err(Into::into)
        }
        [command] if command == "--version" => {
            println!("skein-storage {}", env!("CARGO_PKG_VERSION"));
            Ok(0)
        }
        [event, subject] => handler::run(event, subject),
        _ => {
            eprintln!("usage: skein-storage run|check");
            Ok(64)
        }
    };
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("skein-storage: {error}");
        1
    }))
}
