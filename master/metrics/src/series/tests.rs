//! Tests that the store returns what was recorded, and stays within its limits.

use super::*;

const START: u64 = 1_800_000_000_000;

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_unix_ms(START + seconds * 1_000)
}

fn sample(name: &'static str, labels: &[(&str, &str)], value: f64) -> Sample {
    Sample { name, labels: labels.iter().copied().collect(), value }
}

fn values(store: &SeriesStore, selector: &str, from: u64) -> Vec<Vec<(u64, f64)>> {
    let selected = store.select(&selector.parse().expect("a selector"), at(from));
    let points = |series: Series| {
        series.points.iter().map(|point| (point.at.since(at(0)).as_secs(), point.value)).collect()
    };
    selected.into_iter().map(points).collect()
}

#[test]
fn recorded_points_are_returned_unchanged() {
    let mut store = SeriesStore::default();
    assert!(store.is_empty() && store.select(&SeriesSelector::named("a"), at(0)).is_empty());
    for (seconds, value) in [(0, 1.0), (15, 1.0), (30, 1.0), (45, 2.0), (60, 2.0), (75, 1.0)] {
        store.record(at(seconds), [sample("a", &[("node", "n1")], value), sample("b", &[], 0.0)]);
    }
    let all = vec![(0, 1.0), (15, 1.0), (30, 1.0), (45, 2.0), (60, 2.0), (75, 1.0)];
    assert_eq!(values(&store, "a", 0), vec![all.clone()]);
    assert_eq!(values(&store, "a", 30), [all[2..].to_vec()]);
    assert_eq!(values(&store, "a{node=\"n2\"}", 0), Vec::<Vec<_>>::new());
    assert_eq!(values(&store, "{node=~\"n.\"}", 75), [vec![(75, 1.0)]]);
    assert_eq!(values(&store, "a", 76), Vec::<Vec<_>>::new());
    assert_eq!(
        (store.len(), store.runs(), store.newest()),
        (2, 4, at(75)),
        "what stays the same costs nothing"
    );
}

#[test]
fn stale_series_are_hidden_and_gaps_are_preserved() {
    let mut store = SeriesStore::default();
    store.record(at(0), [sample("a", &[("node", "n1")], 1.0), sample("a", &[("node", "n2")], 1.0)]);
    for seconds in [15, 30, 45, 60] {
        store.record(at(seconds), [sample("a", &[("node", "n1")], 1.0)]);
    }
    assert_eq!(values(&store, "a", 0).len(), 1);
    assert_eq!(store.history(&SeriesSelector::named("a"), at(0)).len(), 2);
    store.record(at(120), [sample("a", &[("node", "n2")], 1.0)]);
    assert_eq!(values(&store, "a", 0), [vec![(0, 1.0), (120, 1.0)]]);
    store.forget(&"a{node=\"n2\"}".parse().unwrap());
    assert_eq!((store.len(), values(&store, "a", 0).len()), (1, 0));
}

#[test]
fn earlier_samples_can_be_backfilled() {
    let mut store = SeriesStore::default();
    store.record(at(60), [sample("a", &[], 7.0)]);
    for (seconds, value) in [(0, 1.0), (15, 1.0), (45, 5.0), (30, 3.0), (60, 9.0)] {
        store.record(at(seconds), [sample("a", &[], value)]);
    }
    assert_eq!(values(&store, "a", 0), [vec![(0, 1.0), (15, 1.0), (30, 3.0), (45, 5.0), (60, 7.0)]]);
    assert_eq!(store.newest(), at(60));
    // A time before everything that is kept is ignored.
    store.record(Timestamp::from_unix_ms(5), [sample("a", &[], 1.0)]);
    assert_eq!(values(&store, "a", 0)[0].len(), 5);
}

#[test]
fn instance_series_have_shorter_retention() {
    let mut store = SeriesStore::default();
    for number in 0..600u32 {
        let value = f64::from(number);
        let samples = [sample("a", &[], value), sample("a", &[(INSTANCE_LABEL, "x")], value)];
        store.record(at(u64::from(number) * 15), samples);
    }
    let kept = values(&store, "a", 0);
    assert_eq!(kept.iter().map(Vec::len).collect::<Vec<_>>(), [241, 61]);
    assert_eq!(store.dropped(), DroppedCounts::default());
}

#[test]
fn service_series_evict_instance_series_when_full() {
    let mut store = SeriesStore::new(SeriesLimits { series: 100, ..SeriesLimits::default() });
    let names: Vec<String> = (0..200).map(|number| format!("{number:03}")).collect();
    let instances = || names.iter().map(|name| sample("pod", &[(INSTANCE_LABEL, name)], 1.0));
    store.record(at(0), instances());
    for (round, services) in [(1, 1), (2, 30), (3, 100), (4, 100)] {
        let of_services =
            names.iter().take(services).map(|name| sample("missing", &[("service", name)], 2.0));
        // These samples come last, but are kept in preference to the others.
        store.record(at(round * 15), instances().chain(of_services));
        assert_eq!(store.select(&SeriesSelector::named("missing"), at(round * 15)).len(), services);
        assert_eq!(store.len(), 100, "the rest of the room is for instances");
    }
    assert!(store.dropped().samples > 0);
}

#[test]
fn store_stays_within_its_limits() {
    let limits = SeriesLimits { series: 50, runs: 500, ..SeriesLimits::default() };
    let mut store = SeriesStore::new(limits);
    for round in 0..100u32 {
        let labels: Vec<String> = (0..60).map(|number| format!("{number:02}")).collect();
        let samples = labels.iter().map(|label| sample("a", &[(INSTANCE_LABEL, label)], f64::from(round)));
        store.record(at(u64::from(round) * 15), samples.chain([sample("b", &[], f64::NAN)]));
        assert!(store.len() <= 50 && store.runs() <= 500, "{} {}", store.len(), store.runs());
    }
    let dropped = store.dropped();
    assert_eq!((dropped.samples, dropped.invalid), (1_000, 100));
    assert!(dropped.runs > 0);
    let newest = values(&store, "a", 0);
    assert_eq!(newest.len(), 50);
    assert!(newest.iter().all(|points| points.last() == Some(&(99 * 15, 99.0))));
}
