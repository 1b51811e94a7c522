//! Draws small text charts: a multi-row bar chart with a line, or a single-row sparkline.
//!
//! Invariant: a chart has at most [`WIDTH`] columns and [`HEIGHT`] rows. Without data it is an empty string.

use std::fmt::Write as _;

use super::text;

pub const WIDTH: usize = 72;
const HEIGHT: u8 = 6;
const EIGHTHS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// One column of a chart.
#[derive(Debug, Clone, Copy, Default)]
pub struct Bar {
    pub value: Option<f64>,
    pub line: Option<f64>,
}

/// Draws the last bars. The scale goes from zero to the maximum, but at least to `least_top`. `caption` is written
/// below.
pub fn bar_chart(bars: &[Bar], least_top: f64, caption: &str) -> String {
    let bars = &bars[bars.len().saturating_sub(WIDTH)..];
    let values = bars.iter().flat_map(|bar| [bar.value, bar.line]).flatten();
    let most = values.filter(|value| value.is_finite()).fold(least_top, f64::max);
    if bars.is_empty() || most <= 0.0 {
        return String::new();
    }
    let mut chart = String::from("\n");
    for row in (0..HEIGHT).rev() {
        let top = text::number(most * f64::from(row + 1) / f64::from(HEIGHT));
        let cells: String = bars.iter().map(|bar| cell(*bar, most, row)).collect();
        let _ = writeln!(chart, "{top:>7} {}", cells.trim_end());
    }
    let _ = writeln!(chart, "{:>7} {}", "", "─".repeat(bars.len()));
    let _ = writeln!(chart, "{:>7} {caption}", "");
    chart
}

fn cell(bar: Bar, most: f64, row: u8) -> char {
    let height = |value: f64| (value / most * f64::from(HEIGHT) - f64::from(row)).clamp(-1.0, 1.0);
    let filled = bar.value.filter(|value| value.is_finite()).map_or(0.0, height);
    if filled > 0.0 {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let eighths = (filled * 8.0).round() as usize;
        return EIGHTHS[eighths.clamp(1, 8)];
    }
    // The line is drawn in the cell that contains its value.
    let line = bar.line.map(height);
    if line.is_some_and(|line| line > 0.0 && line < 1.0)
        || bar.line.is_some_and(|line| at_top(line, most, row))
    {
        '─'
    } else {
        ' '
    }
}

fn at_top(line: f64, most: f64, row: u8) -> bool {
    line > 0.0 && ((line / most * f64::from(HEIGHT)) - f64::from(row) - 1.0).abs() < 1e-9
}

/// Draws a sparkline of at most `width` characters, with the most recent value last. If several values share a
/// character, it shows their maximum. The scale runs from zero (or the minimum, if that is negative) to `top` (or the
/// maximum). Gaps stay empty.
pub fn draw_sparkline(values: &[f64], width: usize, top: Option<f64>) -> String {
    let finite = || values.iter().copied().filter(|value| value.is_finite());
    let (bottom, most) = (finite().fold(0.0, f64::min), top.unwrap_or_else(|| finite().fold(0.0, f64::max)));
    let each = values.len().div_ceil(width.max(1)).max(1);
    // Values are grouped from the end, so that the last character covers a full group.
    let groups: Vec<&[f64]> = values.rchunks(each).collect();
    let level = |group: &&[f64]| {
        let value = group.iter().copied().filter(|value| value.is_finite()).reduce(f64::max)?;
        let part = if most > bottom { (value - bottom) / (most - bottom) } else { 0.0 };
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let eighths = (part * 7.0).round().clamp(0.0, 7.0) as usize;
        Some(EIGHTHS[1 + eighths])
    };
    groups.iter().rev().map(|group| level(group).unwrap_or(' ')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_a_bar_chart_with_a_line() {
        let bar = |value: f64, line: f64| Bar { value: Some(value), line: Some(line) };
        let bars = [bar(1.0, 2.0), bar(6.0, 6.0), Bar { value: None, line: Some(3.0) }];
        let chart = bar_chart(&bars, 1.0, "below");
        let rows: Vec<_> = chart.lines().skip(1).map(|line| line.get(8..).unwrap_or_default()).collect();
        assert_eq!(rows[..6], [" █", " █", " █", " █─", "─█", "██"]);
        assert_eq!(rows[7], "below");
        assert_eq!(
            (bar_chart(&[], 1.0, ""), bar_chart(&[bar(0.0, 0.0)], 0.0, "")),
            (String::new(), String::new())
        );
        let wild = [Bar { value: Some(f64::NAN), line: Some(f64::INFINITY) }; 500];
        assert!(bar_chart(&wild, 1.0, "").lines().all(|line| line.chars().count() <= WIDTH + 8));
    }

    #[test]
    fn draws_a_sparkline() {
        for (values, width, top, expected) in [
            (vec![], 10, None, ""),
            (vec![0.0, 1.0, 7.0], 10, None, "▁▂█"),
            (vec![0.5, f64::NAN, 0.5], 10, Some(1.0), "▅ ▅"),
            (vec![0.0, 0.0], 10, None, "▁▁"),
            (vec![-7.0, 0.0], 10, None, "▁█"),
            (vec![9.0, 0.0, 1.0, 7.0, 0.0], 3, Some(7.0), "█▂█"),
            (vec![f64::INFINITY, 1.0], 0, None, "█"),
        ] {
            assert_eq!(draw_sparkline(&values, width, top), expected, "{values:?}");
        }
    }
}
