//! Formats text in columns that are two spaces apart. The last visible column takes the remaining width.

use skein_common::Timestamp;

use super::{
    Column, TableRow,
    text::{printable, shorten},
};

const GAP: usize = 2;
/// Minimum width of the last column.
const SHORTEST_LAST: usize = 16;

pub fn render<T: TableRow>(items: &[T], wide: bool, now: Timestamp, width: Option<usize>) -> String {
    let rows = rows(items, wide, now);
    lines(&titles(T::COLUMNS, wide), &rows, width)
}

fn lines(titles: &[String], rows: &[Vec<String>], width: Option<usize>) -> String {
    let widths = widths(titles, rows);
    let mut text = line(titles, &widths, width);
    for row in rows {
        text.push_str(&line(row, &widths, width));
    }
    text
}

/// Returns the cells of the visible columns.
pub fn rows<T: TableRow>(items: &[T], wide: bool, now: Timestamp) -> Vec<Vec<String>> {
    items.iter().map(|item| visible(T::COLUMNS, wide, item.cells(now))).collect()
}

pub fn titles(columns: &[Column], wide: bool) -> Vec<String> {
    visible(columns, wide, columns.iter().map(|column| column.title.to_owned()).collect())
}

fn visible(columns: &[Column], wide: bool, cells: Vec<String>) -> Vec<String> {
    let cells = columns.iter().zip(cells);
    cells.filter(|(column, _)| wide || !column.wide).map(|(_, cell)| printable(&cell)).collect()
}

pub fn widths(titles: &[String], rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths: Vec<usize> = titles.iter().map(|title| title.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    widths
}

/// Formats one row, with a line feed at the end.
pub fn line(cells: &[String], widths: &[usize], limit: Option<usize>) -> String {
    let mut text = String::new();
    let last = cells.len().saturating_sub(1);
    for (position, (cell, width)) in cells.iter().zip(widths).enumerate() {
        if position < last {
            text.push_str(&format!("{cell:width$}{:GAP$}", ""));
        } else if let Some(limit) = limit {
            let left = limit.saturating_sub(text.chars().count());
            text.push_str(&shorten(cell, left.max(SHORTEST_LAST)));
        } else {
            text.push_str(cell);
        }
    }
    let mut text = text.trim_end().to_owned();
    text.push('\n');
    text
}
