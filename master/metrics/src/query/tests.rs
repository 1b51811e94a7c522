//! Tests range queries over recent and stored series.

use super::*;
use crate::series::Sample;

const START: u64 = 1_800_000_000_000;

/// Ten minutes of `used` for two nodes. The second node is gone after five.
fn store() -> SeriesStore {
    let mut store = SeriesStore::default();
    for number in 0..=40u32 {
        let sample = |name, node: &str, value| Sample { name, labels: [("node", node)].into(), value };
        let mut samples = vec![
            sample("used", "n1", f64::from(number)),
            sample("asked_total", "n1", 30.0 * f64::from(number)),
        ];
        if number <= 20 {
            samples.push(sample("used", "n2", 7.0));
        }
        store.record(Timestamp::from_unix_ms(START + u64::from(number) * 15_000), samples);
    }
    store
}

fn ask(store: &SeriesStore, text: &str, range: u64, step: u64) -> Result<RangeQueryResult, QueryError> {
    let expression: Expression = text.parse().expect(text);
    let moments = EvaluationTimes::within(Duration::from_secs(range), Duration::from_secs(step));
    read(store, &expression, moments)?.evaluate_range()
}

fn options(store: &SeriesStore, moments: EvaluationTimes) -> QueryOptions<'static> {
    QueryOptions {
        moments,
        end: store.newest(),
        value: StepValue::Latest,
        recording_since: Timestamp::default(),
        visible: &|_, _| true,
    }
}

fn read<'a>(
    store: &SeriesStore,
    expression: &'a Expression,
    moments: EvaluationTimes,
) -> Result<RangeQuery<'a>, QueryError> {
    let mut query = RangeQuery::new(expression, options(store, moments));
    query.add_recent(store).map(|()| query)
}

/// Evaluates at five-minute steps. Two nodes have summaries of 0.4, and after a gap, a new leader has recorded once.
fn with_summaries(text: &str, value: StepValue, visible: SeriesFilter<'_>) -> Result<String, QueryError> {
    let (name, at) = ("skein_node_load1", |minute: u64| Timestamp::from_unix_ms(START + minute * 60_000));
    let mut store = SeriesStore::default();
    store.record(
        at(20) - RECORD_EVERY,
        ["n1", "n2"].map(|node| Sample { name, labels: [("node", node)].into(), value: 3.0 }),
    );
    let moments = EvaluationTimes::within(Duration::from_mins(15), RECORD_EVERY);
    let expression: Expression = text.parse().expect(text);
    let mut query = RangeQuery::new(
        &expression,
        QueryOptions { value, visible, recording_since: at(19), ..options(&store, moments) },
    );
    let block = BlockId {
        tier: Tier::Summaries,
        start: align(at(0), Tier::Summaries.span()),
        epoch: 1,
        coverage: 600,
    };
    assert!(query.needs_blocks(at(20)));
    assert_eq!(query.choose_blocks(&BlockSet([(block, 1)].into()))?, [block]);
    for node in ["n1", "n2"] {
        let frames = [(4, 1.0, 8.0), (9, 2.0, 2.0)].map(|(minute, mean, peak)| frames::Frame {
            at: at(minute) + Duration::from_secs(45),
            span: None,
            mean,
            peak,
        });
        query.add_stored(
            &StoredSeries { name: name.to_owned(), labels: [("node", node)].into(), frames: frames.into() },
            Tier::Summaries,
        )?;
    }
    query.add_recent(&store)?;
    Ok(format!("{:?}", query.evaluate_range()?.curves[0].values))
}

#[test]
fn stored_and_recent_values_are_joined_and_gaps_stay() {
    let sum =
        |value, visible: SeriesFilter<'_>| with_summaries("sum(skein_node_load1)", value, visible).unwrap();
    assert_eq!(sum(StepValue::Mean, &|_, _| true), "[2.0, 4.0, NaN, 6.0]");
    assert_eq!(sum(StepValue::Peak, &|_, _| true), "[16.0, 4.0, NaN, 6.0]");
    assert_eq!(sum(StepValue::Mean, &|_, labels| labels.get("node") == Some("n1")), "[1.0, 2.0, NaN, 3.0]");
    let short = with_summaries("delta(skein_node_load1[9m])", StepValue::Mean, &|_, _| true);
    assert_eq!(short, Err(QueryError::ShortWindow));
}

fn shown(text: &str, range: u64, step: u64) -> Vec<String> {
    let answer = ask(&store(), text, range, step).expect(text);
    answer.curves.iter().map(|curve| format!("{} {:?}", curve.labels, curve.values)).collect()
}

#[test]
fn range_query_is_evaluated_at_each_step() {
    for (text, range, step, expected) in [
        ("used", 0, 0, vec![r#"{__name__="used",node="n1"} [40.0]"#]),
        (
            "used",
            600,
            300,
            vec![
                r#"{__name__="used",node="n1"} [0.0, 20.0, 40.0]"#,
                r#"{__name__="used",node="n2"} [7.0, 7.0, NaN]"#,
            ],
        ),
        ("sum(used)", 600, 300, vec![" [7.0, 27.0, 40.0]"]),
        // A series ends with the first recording that lacks it.
        ("count(used)", 315, 45, vec![" [2.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0]"]),
        ("rate(asked_total[1m])", 60, 60, vec![r#"{node="n1"} [2.0, 2.0]"#]),
        (
            "used offset 5m",
            15,
            1,
            vec![r#"{__name__="used",node="n1"} [19.0, 20.0]"#, r#"{__name__="used",node="n2"} [7.0, 7.0]"#],
        ),
        ("absent(used{node=\"n2\"})", 600, 300, vec![r#"{node="n2"} [NaN, NaN, 1.0]"#]),
        ("0", 0, 0, vec![" [0.0]"]),
        ("nothing", 600, 300, vec![]),
    ] {
        assert_eq!(shown(text, range, step), expected, "{text}");
    }
}

#[test]
fn metric_names_distinguish_series_with_equal_labels() {
    let all = r#"{__name__=~"used|asked_total", node="n1"}"#;
    assert_eq!(
        shown(all, 0, 0),
        [r#"{__name__="asked_total",node="n1"} [1200.0]"#, r#"{__name__="used",node="n1"} [40.0]"#]
    );
    let error = ask(&store(), &format!("-{all}"), 0, 0).expect_err("two without a name");
    assert_eq!(error.to_string(), r#"multiple results have the same labels {node="n1"}"#);
}

#[test]
fn expensive_query_is_rejected_and_large_result_truncated() {
    let mut store = SeriesStore::default();
    let many = (0..20_000).map(|number: u32| Sample {
        name: "many",
        labels: [("number", number.to_string())].into(),
        value: 1.0,
    });
    store.record(Timestamp::from_unix_ms(START), many);
    let answer = ask(&store, "many", 0, 0).expect("one moment");
    assert_eq!((answer.curves.len(), answer.left_out), (15_384, 4_616));
    let error = ask(&store, "many", 3600, 15).expect_err("241 moments").to_string();
    assert!(error.starts_with("the query reads 20000 series at 241 steps"), "{error}");
    // A selector is counted each time it is used.
    let moments = EvaluationTimes::within(Duration::from_secs(1200), RECORD_EVERY);
    assert!(read(&store, &"many".parse().expect("once"), moments).is_ok());
    let error = ask(&store, "many + many", 1200, 15).expect_err("twice").to_string();
    assert!(error.starts_with("the query reads 40000 series at 81 steps"), "{error}");
}

#[test]
fn query_on_an_empty_store_returns_nothing() {
    assert_eq!(
        ask(&SeriesStore::default(), "used", 600, 15),
        Ok(RangeQueryResult { step: RECORD_EVERY, resolution: RECORD_EVERY, ..RangeQueryResult::default() })
    );
}

/// For 50 minutes, each run of a job replaces the previous one. The recordings are not exactly on time.
#[test]
fn runs_that_never_overlapped_are_not_added_up_in_any_range() {
    let mut store = SeriesStore::default();
    for number in 0..200_u64 {
        let sample =
            |name, run: u64, value| Sample { name, labels: [("service", run.to_string())].into(), value };
        let run = number / 3;
        let mut samples = vec![sample("memory", run, 50.0), sample("running", run, 1.0)];
        samples.extend(run.checked_sub(1).map(|finished| sample("running", finished, 0.0)));
        store.record(Timestamp::from_unix_ms(START + number * 15_000 + number * 7 % 5 * 130), samples);
    }
    for (text, expected) in [("sum(memory)", 50.0), ("sum(running)", 1.0)] {
        let expression: Expression = text.parse().unwrap();
        for value in [StepValue::Latest, StepValue::Mean, StepValue::Peak] {
            for step in [15, 90, 360, 2_400].map(Duration::from_secs) {
                let moments = EvaluationTimes::within(Duration::from_mins(45), step);
                let mut query =
                    RangeQuery::new(&expression, QueryOptions { value, ..options(&store, moments) });
                query.choose_blocks(&BlockSet::default()).unwrap();
                query.add_recent(&store).unwrap();
                let found = query.evaluate_range().unwrap().curves.remove(0).values;
                assert_eq!(found, vec![expected; moments.count], "{text}, {value:?} of {step:?}");
            }
        }
    }
}
