//! Replays small, generated series through the whole loop.

use skein_common::random::SplitMix64;

use super::*;

const NODE: Resources = Resources { cpu_millis: 4_000, memory_bytes: 8 << 30 };
const START: usize = 1_700_000_100;

fn read(text: &str) -> Result<UsageSeries, String> {
    UsageSeries::read("web", TextFile { name: "web.csv", text })
}

/// Cores and GiB for each hour.
fn hourly(hours: &[(f64, f64)]) -> UsageSeries {
    let rows = hours
        .iter()
        .enumerate()
        .map(|(hour, (cpu, gib))| format!("{},{cpu:.2},{:.0}", START + hour * 3_600, gib * 1_073_741_824.0));
    read(&format!("timestamp,cpu,memory\n{}", Vec::from_iter(rows).join("\n"))).unwrap()
}

fn run(services: &[UsageSeries]) -> ClusterReport {
    replay(services, 3, NODE, &|_, _| {}).unwrap()
}

#[test]
fn the_pool_follows_a_peak_without_foreseeing_it() {
    let idle = (0.1, 0.1);
    for (peak, shortages) in [((3.0, 0.1), 0.0), ((0.1, 5.0), 1.0)] {
        let report = run(&[hourly(&[idle, peak, idle, idle, idle])]);
        let results = report.json();
        assert_eq!([&results["moves"], &results["memory_shortages"]], [4.0, shortages], "{results}");
        assert!((6.0..7.0).contains(&results["machine_hours"].as_f64().unwrap()), "{results}");
        let first_move = report.placements_csv().lines().nth(4).unwrap().to_owned();
        assert!(first_move.starts_with(&(START + 3_900).to_string()), "{first_move}");
    }
}

#[test]
fn an_hourly_task_moves_its_replicas_only_until_it_is_recognized() {
    // Recurring CPU bursts pass on one machine, but the memory for recurring peaks stays available.
    for (busy, most_moves, machines) in [("3,1e8", 4, 1.0), ("0.1,5e9", 6, 3.0)] {
        let rows = (0..2 * STEPS_PER_DAY).map(|step| {
            format!("{},{}\n", START + step * 300, if step % 12 == 6 { busy } else { "0.1,1e8" })
        });
        let report = run(&[read(&format!("timestamp,cpu,memory\n{}", String::from_iter(rows))).unwrap()]);
        let moves = report.placements_csv().lines().count() - 4;
        assert!(moves <= most_moves, "{busy}: {moves} moves");
        assert_eq!(report.json()["machine_hours"], 24.0 * machines);
    }
}

#[test]
fn constant_usage_ends_in_no_further_moves_or_machines() {
    for seed in 0..if std::env::var_os("SKEIN_TEST_ALL").is_some() { 20 } else { 2 } {
        let mut random = SplitMix64::new(seed);
        let mut size = |most: usize| {
            let scale = 1 + random.index(most);
            random.index(scale) as f64 / 100.0
        };
        let sizes: Vec<_> = (0..4).map(|_| (size(500), size(600))).collect();
        let [short, long] =
            [3, 5].map(|hours| run(&Vec::from_iter(sizes.iter().map(|size| hourly(&vec![*size; hours])))));
        assert_eq!(short.placements_csv(), long.placements_csv(), "{sizes:?}");
        assert_eq!(short.json()["memory_shortages"], long.json()["memory_shortages"], "{sizes:?}");
    }
}

#[test]
fn samples_are_merged_into_steps_and_invalid_files_are_rejected() {
    let series =
        read("Memory;Timestamp;CPU\r\n9;2024-01-31 10:01;0,5\r\n7;2024-01-31 10:00;1,5\r\n").unwrap();
    assert_eq!(
        Vec::from_iter(series.steps.into_values()),
        [Resources { cpu_millis: 1_000, memory_bytes: 9 }]
    );
    for (text, expected) in [
        ("timestamp,cpu\n1700000000,1", "expected timestamp,cpu,memory"),
        ("timestamp,cpu,memory\n", "no samples"),
        ("timestamp,cpu,memory\n1700000000,-1,1", "web.csv:2: cpu"),
    ] {
        assert!(read(text).unwrap_err().contains(expected), "{text}");
    }
    let odd = read("timestamp,cpu,memory\n1700000000,50,512\n1700000300,,512").unwrap();
    assert!(odd.notes[0].ends_with("gaps: 1") && odd.notes[1].ends_with("in bytes"), "{odd:?}");
    assert!(odd.misfit(NODE).unwrap().contains("more cpu"));
    let years = read("timestamp,cpu,memory\n1000000000,1,1\n1700000000,1,1").unwrap();
    assert!(steps(&[years]).unwrap_err().contains("366 days"));
}
