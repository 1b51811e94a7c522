//! The service: a thread for each volume that has a spec, so that a blocked device delays no other.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use skein_storage_protocol::Spec;
use skein_storage_protocol::paths::SPECS;

use crate::arbiter::SocketArbiter;
use crate::host::Host;
use crate::spec;
use crate::volume::Volume;

/// It delays each step of a failover that waits for the other node or for the masters.
const PASS_INTERVAL: Duration = Duration::from_millis(300);
/// Between actions. It only keeps an action without effect from using a whole core.
const ACTION_INTERVAL: Duration = Duration::from_millis(20);
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the host for the device with this name, once no other helper works on it.
type Open<H> = fn(&str, &Spec) -> io::Result<H>;

pub fn run<H: Host + 'static>(open: Open<H>) -> io::Result<Infallible> {
    fs::create_dir_all(SPECS)?;
    let mut threads = BTreeMap::<String, thread::JoinHandle<()>>::new();
    loop {
        threads.retain(|_, thread| !thread.is_finished());
        // A failed disk must not stop the threads, which then have to step down.
        for name in spec::names().unwrap_or_default() {
            threads.entry(name.clone()).or_insert_with(|| {
                thread::spawn(move || {
                    if let Err(error) = control(&name, open) {
                        eprintln!("cannot manage volume: volume={name} error={error}");
                    }
                })
            });
        }
        thread::sleep(SCAN_INTERVAL);
    }
}

/// Returns when the spec is changed or removed, and leaves the device as it is.
fn control<H: Host>(name: &str, open: Open<H>) -> io::Result<()> {
    let spec = spec::read(name)?;
    let (mut host, mut arbiter) = (open(name, &spec)?, SocketArbiter { volume: name.to_owned() });
    let (mut volume, mut last_error) = (Volume::default(), None);
    while spec::read(name)
        .map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |current| current == spec)
    {
        let result = volume.pass(&spec.node, &mut host, &mut arbiter, Instant::now());
        let error = result.as_ref().err().map(io::Error::to_string);
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            eprintln!("pass failed: volume={name} error={error}");
        }
        last_error = error;
        if let Ok(Some(action)) = result {
            eprintln!("action completed: volume={name} action={action:?}");
            thread::sleep(ACTION_INTERVAL);
        } else {
            thread::sleep(PASS_INTERVAL);
        }
    }
    Ok(())
}
