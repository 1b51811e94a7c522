//! Runs one target under libFuzzer. `SKEIN_FUZZ_CORPUS` is a directory with the target's name, and receives its seeds.

#![no_main]
#![allow(clippy::expect_used)]

use std::{env, fs, path::PathBuf, sync::LazyLock};

use skein_fuzz::{FuzzTarget, TARGETS};

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let corpus = PathBuf::from(env::var_os("SKEIN_FUZZ_CORPUS").expect("run `make fuzz`"));
    let target = TARGETS.iter().find(|target| corpus.ends_with(target.name)).expect("an entry in TARGETS");
    fs::create_dir_all(&corpus).expect("a writable directory");
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).expect("a writable directory");
    }
    target
});

libfuzzer_sys::fuzz_target!(init: LazyLock::force(&TARGET), |input: &[u8]| {
    (TARGET.check)(input);
});
