//! The entry point of `skein-storage`, both as a service and as the handler that DRBD starts.

use std::process::ExitCode;

use skein_storage::{daemon, handler};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [command] if command == "run" => daemon::run().map(|never| match never {}),
        [event, subject] => handler::run(event, subject),
        _ => {
            eprintln!("usage: skein-storage run");
            Ok(64)
        }
    };
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("skein-storage: {error}");
        1
    }))
}
