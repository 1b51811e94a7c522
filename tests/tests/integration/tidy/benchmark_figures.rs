//! Checks that each benchmark figure in the README is a figure of the performance page, rounded at most.

use std::fs;

use skein_sources::workspace;

use super::check;

/// A table cell on the performance page: the start of the first such row, and the column, counted from 0.
type SourceCell = (&'static str, usize);

const FIRST_UP: &str = "| First `compose up -d`";
const REBUILD: &str = "| `up -d --build`";
/// For each row of the README's table, its start, and the source of each number in its result.
const SOURCES: &[(&str, &[SourceCell])] = &[
    (FIRST_UP, &[(FIRST_UP, 2), ("| | `up` returns", 2), (FIRST_UP, 3)]),
    ("| `compose up -d --build`", &[(REBUILD, 2), ("| | the command returns", 2), (REBUILD, 3)]),
    ("| Tenfold load", &[("| CPU-bound server", 1), ("| CPU-bound server", 3)]),
    ("| CPU per HTTP request", &[("| `http`", 2), ("| `http`", 3)]),
    ("| Leader lost", &[("| The leader's process is killed", 3), ("| The leader's machine goes silent", 3)]),
    ("| One of three machines", &[("| A follower's machine loses power", 3)]),
    ("| Committed writes", &[("| 16 |", 3), ("| 256 |", 3)]),
    ("| Skein's memory", &[("| Total |", 1)]),
];

#[test]
fn the_figures_in_the_readme_follow_from_the_performance_page() {
    let [readme, page] = ["README.md", "docs/reference/performance.md"]
        .map(|path| fs::read_to_string(workspace().join(path)).expect(path));
    let table = readme.lines().skip_while(|line| !line.starts_with("| Benchmark")).skip(2);
    let rows: Vec<_> = table.take_while(|line| line.starts_with('|')).collect();
    assert_eq!(rows.len(), SOURCES.len(), "list each row of the README's benchmarks in SOURCES");
    check(
        "take the README's figures from docs/reference/performance.md",
        rows.into_iter().zip(SOURCES).filter_map(|(row, (start, cells))| {
            let measured: Vec<_> = cells.iter().map(|cell| figure(&page, *cell)).collect();
            let is_correct = row.starts_with(start) && are_rounded_from(&numbers(row, 1), &measured);
            (!is_correct).then(|| format!("{row} should have {measured:?}"))
        }),
    );
}

#[test]
fn a_figure_may_differ_only_by_rounding() {
    let accepts = |row| are_rounded_from(&numbers(row, 1), &[1.07]);
    assert!(accepts("| 2 cores | 1.07 times |") && accepts("| CPU | 1.1 times |"));
    assert!(!accepts("| CPU | 0.9 times |") && !accepts("| CPU | 1.0 |") && !accepts("| CPU | 1.1 or 3 |"));
}

fn numbers(row: &str, column: usize) -> Vec<&str> {
    let cell = row.split('|').nth(column + 1).unwrap_or_default();
    cell.split(|c: char| !c.is_ascii_digit() && c != '.').filter(|word| word.parse::<f64>().is_ok()).collect()
}

fn figure(page: &str, (start, column): SourceCell) -> f64 {
    let row = page.lines().find(|line| line.starts_with(start)).expect(start);
    numbers(row, column).first().expect(row).parse().unwrap()
}

fn are_rounded_from(shown: &[&str], measured: &[f64]) -> bool {
    shown.len() == measured.len()
        && shown.iter().zip(measured).all(|(shown, measured)| {
            let decimals = shown.split_once('.').map_or(0, |(_, fraction)| fraction.len());
            *shown == format!("{measured:.decimals$}")
        })
}
