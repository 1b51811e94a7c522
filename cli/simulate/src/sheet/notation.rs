//! Detects the number and date format of a column: `1,234.5` or `1.234,5`, `14.02.2018` or `02/14/2018`.
//!
//! Invariant: a column has one format, which is inferred from all of its cells. If the cells are ambiguous, it has
//! none.

use skein_common::Timestamp;

/// The decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecimalSeparator {
    Point,
    Comma,
}

impl DecimalSeparator {
    /// Detects the notation of a column. Returns `None` if the cells are ambiguous, with different values in different
    /// notations.
    ///
    /// `has_commas` means that commas separate the cells, so an unquoted number cannot have a decimal comma.
    pub(crate) fn of<'c>(cells: impl Iterator<Item = &'c str>, has_commas: bool) -> Option<Self> {
        let (mut point, mut comma, mut is_same, mut has_comma) = (true, true, true, false);
        for cell in cells {
            let read = (Self::Point.read(cell), Self::Comma.read(cell));
            if read == (None, None) {
                continue;
            }
            point &= read.0.is_some();
            comma &= read.1.is_some();
            is_same &= read.0 == read.1;
            has_comma |= cell.contains(',');
        }
        match (point, comma) {
            (true, true) if !is_same && (has_comma || !has_commas) => None,
            (false, true) => Some(Self::Comma),
            // If a column mixes both notations, each number with a decimal comma is rejected individually.
            _ => Some(Self::Point),
        }
    }

    pub(crate) fn can_read(cell: &str) -> bool {
        Self::Point.read(cell).or(Self::Comma.read(cell)).is_some()
    }

    /// Parses a finite number, with or without thousands separators.
    pub(crate) fn read(self, cell: &str) -> Option<f64> {
        let (decimal, thousands) = if self == Self::Point { ('.', ',') } else { (',', '.') };
        let cell = cell.trim().replace('\u{2212}', "-");
        let (sign, digits) = cell.strip_prefix('-').map_or((1.0, cell.as_str()), |digits| (-1.0, digits));
        let digits = digits.strip_prefix('+').unwrap_or(digits);
        let (whole, fraction) = digits.split_once(decimal).unwrap_or((digits, ""));
        let is_separator = |c: char| c == thousands || [' ', '\u{a0}', '\u{202f}', '\'', '’'].contains(&c);
        let groups: Vec<&str> = whole.split(is_separator).collect();
        let is_grouped = match groups.as_slice() {
            [first, rest @ ..] if !rest.is_empty() => {
                (1..=3).contains(&first.len())
                    && !first.starts_with('0')
                    && rest.iter().all(|group| group.len() == 3)
            }
            _ => true,
        };
        let text = format!("{}.{fraction}", groups.concat());
        let is_number = text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
            && text.chars().all(|c| c.is_ascii_digit() || "eE+-.".contains(c))
            && text.chars().any(|c| c.is_ascii_digit());
        // The integer part may be followed by an exponent: 1e3.
        let text = if fraction.is_empty() { groups.concat() } else { text };
        let value: f64 = text.parse().ok().filter(|_| is_number && is_grouped)?;
        value.is_finite().then_some(sign * value)
    }
}

/// Numbers at or above this value are years, not days.
const FIRST_YEAR: u32 = 1000;
const MONTHS: u32 = 12;

/// The first part of a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DateOrder {
    Year,
    Day,
    Month,
}

impl DateOrder {
    /// Finds the order from all cells that are dates.
    ///
    /// # Errors
    /// The line of an ambiguous date, if no other date settles the order.
    pub(crate) fn of<'c>(cells: impl Iterator<Item = (u64, &'c str)>) -> Result<Self, (u64, String)> {
        let mut unclear = None;
        for (line, cell) in cells {
            let Some(DateTimeParts { date: [first, second, _], separator, .. }) = DateTimeParts::of(cell)
            else {
                continue;
            };
            if first >= FIRST_YEAR {
                return Ok(Self::Year);
            } else if separator == '.' || first > MONTHS {
                return Ok(Self::Day);
            } else if second > MONTHS {
                return Ok(Self::Month);
            } else if first != second {
                unclear = unclear.or_else(|| Some((line, cell.trim().to_owned())));
            }
        }
        match unclear {
            Some((line, cell)) => {
                Err((line, format!("{cell} is an ambiguous date: write the year first, as in 2018-02-14")))
            }
            None => Ok(Self::Year),
        }
    }

    pub(crate) fn can_read(cell: &str) -> bool {
        [Self::Year, Self::Day, Self::Month].iter().any(|order| order.read(cell).is_ok())
    }

    /// Parses `2018-02-14 00:28:07`, with T, without seconds, or in the column's order; or seconds since 1970.
    ///
    /// # Errors
    /// When the cell is not such a time.
    pub(crate) fn read(self, cell: &str) -> Result<Timestamp, String> {
        let cell = cell.trim();
        let wrong = || format!("{cell:?} is not a time such as 2018-02-14 00:28:07");
        if let Ok(seconds) = cell.parse::<u32>() {
            return Ok(Timestamp::from_unix_ms(u64::from(seconds) * 1000));
        }
        let DateTimeParts { date, time, .. } = DateTimeParts::of(cell).ok_or_else(wrong)?;
        let (year, month, day) = match (self, date) {
            (_, [year, month, day]) if year >= FIRST_YEAR => (year, month, day),
            (Self::Month, [month, day, year]) => (year, month, day),
            (_, [day, month, year]) => (year, month, day),
        };
        let text = format!("{year:04}-{month:02}-{day:02} {time}");
        let at = humantime::parse_rfc3339_weak(&text).map_err(|_| wrong())?;
        let since = at.duration_since(std::time::UNIX_EPOCH).map_err(|_| wrong())?;
        Ok(Timestamp::from_unix_ms(u64::try_from(since.as_millis()).map_err(|_| wrong())?))
    }
}

/// A date and a time of day, split into parts.
struct DateTimeParts {
    date: [u32; 3],
    separator: char,
    /// Such as `00:28:07`, with fractions of a second.
    time: String,
}

impl DateTimeParts {
    fn of(cell: &str) -> Option<Self> {
        let cell = cell.trim();
        let (date, time) = cell.split_once([' ', 'T']).unwrap_or((cell, "00:00:00"));
        let separator = date.chars().find(|c| !c.is_ascii_digit()).filter(|c| "-/.".contains(*c))?;
        let numbers: Option<Vec<u32>> = date.split(separator).map(|part| part.parse().ok()).collect();
        let date: [u32; 3] = numbers?.try_into().ok()?;
        let time = time.trim_end_matches('Z').trim_end_matches("+00:00").trim();
        let (hour, rest) = time.split_once(':')?;
        let seconds = if rest.contains(':') { "" } else { ":00" };
        Some(Self { date, separator, time: format!("{hour:0>2}:{rest}{seconds}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_format_is_inferred_per_column() {
        for (cells, expected) in [
            (&["85.8", "88"][..], Some(vec![85.8, 88.0])),
            (&["85,8", "88"], Some(vec![85.8, 88.0])),
            (&["1.234,5", "12"], Some(vec![1234.5, 12.0])),
            (&["1,234.5", "1,234"], Some(vec![1234.5, 1234.0])),
            (&["1\u{a0}234,5"], Some(vec![1234.5])),
            (&["1'234.5"], Some(vec![1234.5])),
            (&["0.125", "1.234"], Some(vec![0.125, 1.234])),
            (&["1e3", "2.5E-1", "-3"], Some(vec![1000.0, 0.25, -3.0])),
            (&["1.234", "5.678"], None),
            (&["1,234"], None),
        ] {
            let notation = DecimalSeparator::of(cells.iter().copied(), false);
            let read = notation
                .map(|notation| cells.iter().filter_map(|cell| notation.read(cell)).collect::<Vec<_>>());
            assert_eq!(read, expected, "{cells:?}");
        }
        assert_eq!(DecimalSeparator::of(["1.234", "5.678"].into_iter(), true), Some(DecimalSeparator::Point));
        for cell in ["", "-", "abc", "1.2.3", "12,34,56", "NaN", "inf", "5 %", "1e999"] {
            assert!(!DecimalSeparator::can_read(cell), "{cell}");
        }
    }

    #[test]
    fn date_format_is_inferred_per_column() {
        let at = |text: &str| DateOrder::Year.read(text).unwrap();
        for (cells, first) in [
            (&["2018-02-14 00:28:07"][..], "2018-02-14T00:28:07Z"),
            (&["2018-02-14 00:28"], "2018-02-14 00:28:00"),
            (&["2018/02/14 0:28"], "2018-02-14 00:28:00"),
            (&["2018-02-14"], "2018-02-14 00:00:00"),
            (&["2018-02-14T00:28:07+00:00"], "2018-02-14 00:28:07"),
            (&["14.02.2018 00:28"], "2018-02-14 00:28:00"),
            (&["01.02.2018 00:28"], "2018-02-01 00:28:00"),
            (&["14/02/2018 00:28"], "2018-02-14 00:28:00"),
            (&["02/01/2018 00:28", "02/14/2018 00:28"], "2018-02-01 00:28:00"),
            (&["1518568087"], "2018-02-14 00:28:07"),
        ] {
            let order = DateOrder::of((1..).zip(cells.iter().copied())).unwrap();
            assert_eq!(order.read(cells[0]), Ok(at(first)), "{cells:?}");
        }
        let unclear = DateOrder::of([(2, "01/02/2018 10:00"), (3, "01/02/2018 10:05")].into_iter());
        assert_eq!(unclear.map_err(|(line, _)| line), Err(2));
        for cell in ["", "Total", "12.5", "2018-13-01", "25:00", "2018-02-14 00:28 +02:00"] {
            assert!(!DateOrder::can_read(cell), "{cell}");
        }
    }
}
