//! Tests of valid and invalid series and policies, and of the results.

use std::time::Duration;

use skein_common::service::AutoscalePolicy;

use super::{reference::BaselineScaler, replay::ReplaySettings, series::DemandSeries, *};
use crate::TextFile;

const POLICY: &str = "targets: { load: 80% }\n";

fn policy(text: &str) -> Result<AutoscalePolicy, String> {
    skein_compose::policy("policy.yaml", text).map_err(|found| found[0].to_string())
}

fn read(text: &str) -> Result<DemandSeries, String> {
    DemandSeries::read(TextFile { name: "series.csv", text })
}

fn report(policy: &AutoscalePolicy, series: &str, capacity: f64) -> Result<AutoscaleReport, String> {
    Ok(replay::run(&ReplaySettings::new(policy, capacity, Duration::from_secs(180))?, &read(series)?))
}

fn report_in(mode: AutoscaleMode, series: &str) -> AutoscaleReport {
    report(&AutoscalePolicy { mode, ..policy(POLICY).unwrap() }, series, 10.0).unwrap()
}

/// Returns a series with one value per minute, starting at midnight.
fn minutes(demand: impl Iterator<Item = u32>) -> String {
    let mut text = "timestamp,value\n".to_owned();
    for (minute, demand) in demand.enumerate() {
        let (day, hour) = (1 + minute / 1440, minute / 60 % 24);
        text += &format!("2024-01-{day:02} {hour:02}:{:02}:00,{demand}\n", minute % 60);
    }
    text
}

#[test]
fn header_row_is_optional() {
    let named = minutes([32, 64, 32].into_iter());
    let (_, bare) = named.split_once('\n').unwrap();
    for series in [&named, bare] {
        assert_eq!(report_in(AutoscaleMode::Hybrid, series).steps, 3);
    }
}

#[test]
fn demand_step_is_unserved_until_new_instances_are_ready() {
    // 4 instances for 32; then 64 for ten minutes: 24 short in each of three minutes of 960 in all.
    let series = minutes((0..20).map(|minute| if minute < 10 { 32 } else { 64 }));
    let report = report_in(AutoscaleMode::Reactive, &series);
    let figures = results_json(&report);
    assert_eq!(figures["unserved_percent"], 7.5);
    assert_eq!(figures["minutes_short_percent"], 15.0);
    assert_eq!(figures["actions"], 1);
    // 13 minutes of 4, 7 minutes of 8.
    assert_eq!(figures["provisioned_over_demand"], 1.125);
    let chart = chart::render(&read(&series).unwrap(), &report, 10.0);
    assert!(chart.contains("<polyline") && chart.ends_with("</svg>\n"), "{chart}");
}

#[test]
fn forecast_provisions_ahead_of_hourly_peaks() {
    let series = minutes((0..2_880).map(|minute| if minute % 60 < 10 { 90 } else { 10 }));
    let run = |mode| report_in(mode, &series);
    let (reactive, hybrid) = (run(AutoscaleMode::Reactive), run(AutoscaleMode::Hybrid));
    assert!(hybrid.unserved_percent < reactive.unserved_percent / 5.0, "{}", results_json(&hybrid));
    assert!(!hybrid.trusted.is_empty());
    let text = table(AutoscaleMode::Hybrid, &hybrid, &[("reactive", reactive)]);
    assert!(
        text.contains("hybrid ") && text.contains("reactive ") && text.contains("forecast by "),
        "{text}"
    );
}

#[test]
fn baseline_scalers_use_only_their_permitted_data() {
    // Every day the same: 40, and 80 for an hour, reached within ten minutes.
    let series = minutes((0..4_320).map(|minute| match minute % 1440 {
        600..610 => 40 + 4 * (minute % 1440 - 600),
        610..660 => 80,
        _ => 40,
    }));
    let (policy, series) = (policy(POLICY).unwrap(), read(&series).unwrap());
    let setting = ReplaySettings::new(&policy, 10.0, Duration::from_secs(300)).unwrap();
    let [trend, yesterday, oracle] = BaselineScaler::ALL.map(|one| reference::run(one, &setting, &series));
    assert!(oracle.unserved_percent.abs() < 1e-9 && oracle.provisioned_over_demand < 1.4, "{oracle:?}");
    assert!(trend.unserved_percent > 0.0, "a slope is seen when it is there, and five minutes are too late");
    let first = DemandSeries { demand: series.demand[..1_440].to_vec(), ..series };
    let missed_first =
        reference::run(BaselineScaler::YesterdaysGrowth, &setting, &first).minutes_short_percent;
    assert!(missed_first > 0.0, "nobody knew");
    assert!(
        (yesterday.minutes_short_percent - missed_first / 3.0).abs() < 1e-9,
        "only on the first of three days"
    );
    let document = document(&oracle, &[("trend", trend), ("yesterday", yesterday)]);
    assert!(
        document["references"]["trend"]["unserved_percent"].is_number() && document["actions"].is_number()
    );
}

#[test]
fn interpolates_coarse_steps_and_parses_other_time_formats() {
    for series in
        ["t,v\n2024-01-01 00:00:00,0\n2024-01-01T00:05:00Z,10\n", "t,v\n1700000000,0\n1700000300,10\n"]
    {
        let read = read(series).unwrap();
        assert_eq!((read.demand, read.step), (vec![0.0, 2.0, 4.0, 6.0, 8.0], Duration::from_secs(60)));
    }
}

#[test]
fn invalid_inputs_are_reported() {
    let good = minutes(0..3);
    let bad = |line: &str| format!("{good}{line}\n");
    for (policy, series, capacity, expected) in [
        (POLICY, bad("2024-01-01 00:03:00,NaN"), 1.0, "series.csv:5: \"NaN\" is not a number"),
        (POLICY, bad("2024-01-01 00:03:00,-1"), 1.0, "series.csv:5: -1 is negative"),
        (POLICY, bad("2024-01-01 00:03:00,many"), 1.0, "series.csv:5: \"many\" is not a number"),
        (POLICY, bad("yesterday,1"), 1.0, "series.csv:5: \"yesterday\" is not a time"),
        (POLICY, bad("1,2,3"), 1.0, "series.csv:5: this row has 3 columns, but the first row has 2"),
        (POLICY, "t,v\n".to_owned(), 1.0, "series.csv:1: no row has a time and a number"),
        (POLICY, good.clone(), 0.0, "--capacity-per-instance: 0 must be greater than 0"),
        (POLICY, good.clone(), f64::NAN, "--capacity-per-instance: NaN must be greater than 0"),
        (
            "targets: { load: 0 }\n",
            good.clone(),
            1.0,
            "policy.yaml:1:18: targets.load: a target must be greater than 0",
        ),
        ("targets: { memory: 1 }\n", good.clone(), 1.0, "no target for load, cpu or requests"),
        (
            "min: 3\nmax: 2\ntargets: { load: 1 }\n",
            good.clone(),
            1.0,
            "policy.yaml:1:6: min: 3 is greater than max (2)",
        ),
        ("targets: [\n", good.clone(), 1.0, "policy.yaml:"),
        ("", good.clone(), 1.0, "policy.yaml"),
    ] {
        let error = self::policy(policy).and_then(|policy| report(&policy, &series, capacity)).err().unwrap();
        assert!(error.contains(expected), "{error}\n{expected}");
    }
}
