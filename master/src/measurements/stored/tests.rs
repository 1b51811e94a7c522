//! Tests stored metrics with real files.

use skein_common::random::mix;
use skein_master_metrics::{
    blocks::Tier,
    expression::Expression,
    query::{EvaluationTimes, QueryOptions, StepValue},
    series::{Sample, SeriesStore},
};

use super::*;

/// The start of a summary.
const START: Timestamp = Timestamp::from_unix_ms(83_000 * 6 * 3_600_000);
const LOAD: &str = "skein_node_load1";

/// Two steps of 30 minutes.
fn first_hour(stored: &StoredMetrics, value: StepValue) -> Vec<f64> {
    let (step, end) = (Duration::from_mins(30), START + Duration::from_hours(1));
    let options = QueryOptions {
        moments: EvaluationTimes::within(step, step),
        end,
        value,
        recording_since: end,
        visible: &|_, _| true,
    };
    let expression: Expression = LOAD.parse().unwrap();
    let mut query = RangeQuery::new(&expression, options);
    stored.read_into(&mut query).unwrap();
    query.add_recent(&SeriesStore::default()).unwrap();
    query.evaluate_range().unwrap().curves.into_iter().flat_map(|curve| curve.values).collect()
}

#[test]
fn a_summary_gives_the_same_chart_as_its_samples_and_is_deleted_when_corrupt() {
    let data = tempfile::tempdir().unwrap();
    let (stored, history) = (StoredMetrics::open(data.path()), MetricHistory::default());
    for number in 0..240 {
        let at = START + Duration::from_secs(1 + 15 * u64::from(number));
        history
            .lock()
            .record(at, [Sample { name: LOAD, labels: [("node", "n1")].into(), value: f64::from(number) }]);
        if number % 10 == 9_u32 {
            let id = BlockId::of_recording(at, 1);
            stored.write_samples(id, &history, id.start).unwrap();
        }
    }
    let charts = || [StepValue::Mean, StepValue::Peak].map(|value| first_hour(&stored, value));
    assert_eq!(charts(), [[59.5, 179.5], [119.0, 239.0]]);

    let (blocks, retention) = stored.prune(Duration::MAX, START + Tier::Summaries.span() * 2).unwrap();
    assert_eq!(stored.blocks().unwrap().0.len(), 12);
    let (summary, samples) = blocks.due_summaries(retention).remove(0);
    stored.summarize(summary, &samples).unwrap();
    samples.iter().try_for_each(|id| fs::remove_file(stored.path(*id))).unwrap();
    assert_eq!(charts(), [[59.5, 179.5], [119.0, 239.0]]);

    fs::write(stored.path(summary), b"torn").unwrap();
    assert!(first_hour(&stored, StepValue::Mean).is_empty() && !stored.path(summary).exists());
}

#[test]
fn blocks_round_trip_and_any_damage_is_detected() {
    let random = |seed: u64| u32::try_from(mix(seed) >> 32).unwrap();
    let series = |number: u64| {
        let frame = |second| {
            let mean = f64::from(random(number << 8 | second)) / 7.0;
            Frame {
                at: START + Duration::from_secs(second * second),
                span: number.is_multiple_of(2).then_some(Duration::from_secs(second)),
                mean,
                peak: mean + f64::from(random(number) % 2),
            }
        };
        StoredSeries {
            name: format!("m{}", number / 10),
            labels: [("n", number.to_string())].into(),
            frames: (0..50).map(frame).collect(),
        }
    };
    let all: Vec<_> = (0..80).map(series).collect();
    let bytes = format::encode(all.iter().cloned()).unwrap();
    assert_eq!(format::decode(io::Cursor::new(&bytes), &|_| true).unwrap(), all);
    assert_eq!(format::decode(io::Cursor::new(&bytes), &|name| name == "m7").unwrap(), all[70..]);
    for at in (0..100).chain((0..200).map(|seed| random(seed) as usize % bytes.len())) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &bytes[..at]] {
            assert_eq!(format::verify(damaged).unwrap_err().kind(), io::ErrorKind::InvalidData, "byte {at}");
        }
    }
}
