//! Compares tables in various forms with the same table in plain CSV.

use super::*;

const PLAIN: &str =
    "timestamp,value\n2026-03-01 10:00:00,85.8\n2026-03-01 10:05:00,1088.1\n2026-03-01 10:10:00,91\n";

fn series(text: &str) -> Result<SheetSeries, String> {
    Sheet::read_series(TextFile { name: "x.csv", text }, 100)
}

fn values(text: &str) -> Vec<(Timestamp, f64)> {
    let series = series(text).unwrap_or_else(|error| panic!("{text}\n{error}"));
    series.rows.into_iter().map(|(_, at, value)| (at, value)).collect()
}

#[test]
fn export_formats_parse_to_the_same_series() {
    let semicolons = PLAIN.replace(',', ";").replace('.', ",");
    let quoted: String =
        PLAIN.lines().map(|line| format!("\"{}\"\r\n", line.replace(',', "\",\""))).collect();
    let further: String = PLAIN.lines().enumerate().map(|(row, line)| format!("{row},{line},ok\n")).collect();
    for text in [
        quoted,
        semicolons.replace("1088,1", "1.088,1"),
        semicolons.replace("1088,1", "1 088,1"),
        format!("sep=;\n{semicolons}"),
        semicolons,
        PLAIN.replace(',', "\t"),
        PLAIN.replace(',', ", "),
        PLAIN.replace("1088.1", "\"1,088.1\""),
        PLAIN.replace(":00,", ","),
        PLAIN.replace("2026-03-01", "01.03.2026"),
        PLAIN.replace("value", "Value").replace("timestamp", "Time"),
        PLAIN.replace('\n', ",\n"),
        PLAIN.replace('\n', "\n\n"),
        format!("Requests of March\n\n{PLAIN}"),
        format!("# exported\n{PLAIN}"),
        further.replace("0,timestamp", ",timestamp"),
        PLAIN.split_once('\n').unwrap().1.to_owned(),
    ] {
        assert_eq!(values(&text), values(PLAIN), "{text}");
    }
}

#[test]
fn total_row_is_skipped_with_a_note() {
    for last in ["Total,1264.9\n", ",1264.9\n"] {
        let text = format!("{PLAIN}{last}");
        assert_eq!(values(&text), values(PLAIN));
        let notes = series(&text).unwrap().notes;
        assert!(notes[0].contains(":5: the total in the last row is ignored: "), "{notes:?}");
    }
}

#[test]
fn ambiguous_input_is_rejected() {
    for (text, expected) in [
        ("t;v\n2026-03-01 10:00;1.234\n2026-03-01 10:05;5.678\n", "x.csv:2: 1.234 is ambiguous"),
        ("t,v\n01/02/2026 10:00,1\n01/02/2026 10:05,2\n", "x.csv:2: 01/02/2026 10:00 is an ambiguous date"),
        ("t,a,b\n2026-03-01 10:00,1,2\n2026-03-01 10:05,1,2\n", "x.csv:2: the columns a, b are all numeric"),
        (
            "t;v\n2026-03-01 10:00;1,5\n2026-03-01 10:05;2.5\n",
            "x.csv:2: 1,5 uses a different decimal separator",
        ),
        (
            "t,v\n2026-03-01 10:00,#DIV/0!\n2026-03-01 10:05,2\n",
            "x.csv:2: the row \"2026-03-01 10:00 #DIV/0!\" has",
        ),
        ("2026-03-01 10:00,n/a\n2026-03-01 10:05,2\n", "x.csv:1: the row"),
        ("a,b\nx,2\n", "x.csv:1: no row has a time"),
        ("", "x.csv:1: no row has a time"),
    ] {
        let error = series(text).err().unwrap_or_default();
        assert!(error.starts_with(expected), "{text}\n{error}");
    }
    let long = PLAIN.to_owned() + &"2026-03-01 10:15:00,1\n".repeat(100);
    let error = series(&long).err().unwrap();
    assert!(error.ends_with("the file exceeds the limit of 100 rows"), "{error}");
}

#[test]
fn header_is_found_below_title_rows() {
    let is_header = |names: &[String]| names.iter().any(|name| name == "cpu");
    for text in [
        "name,cpu\na,8\nb,2.5\n",
        "Machines;;\n\nName;CPU;\na;8;\nb;2,5;\nTotal;10,5;\n",
        "Name\tCPU\tnote\na\t8.0\tx\nb\t2.5\t\n",
    ] {
        let sheet = Sheet::read(TextFile { name: "x.csv", text }, 100, is_header).unwrap();
        let rows: Vec<_> =
            sheet.rows().map(|row| (row.text("name"), row.amount("cpu", 1000.0).unwrap())).collect();
        assert_eq!(rows, [("a", 8000), ("b", 2500)], "{text}");
        assert_eq!(sheet.rows().next().unwrap().number::<u16>("cpu"), Ok(8));
    }
}
