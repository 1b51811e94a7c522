//! Runs the fuzz targets without libFuzzer, so that `make check` fails if one no longer works.

#[test]
fn fuzz_targets_accept_their_seeds() {
    for target in skein_fuzz::TARGETS {
        let seeds = (target.seeds)();
        let accepted = seeds.iter().filter_map(|seed| (target.check)(seed)).count();
        assert!(accepted > seeds.len() / 5, "{} accepts {accepted} of {} seeds", target.name, seeds.len());
    }
}
