//! Docker's `--format`: a table, JSON, or a Go template that only inserts fields.

use serde_json::Value;
use skein_output::{table, text::printable};

use crate::failure::Result;

/// Formats objects. `json` gives one per line, and `table` has the fields in `columns`.
pub fn render(format: &str, columns: &[&str], rows: &[Value]) -> Result<String> {
    let template = match format {
        "json" => "{{json .}}".to_owned(),
        "table" | "pretty" => format!("table {{{{.{}}}}}", columns.join("}}\t{{.")),
        _ => format.replace("\\t", "\t").replace("\\n", "\n"),
    };
    let table = template.strip_prefix("table").map(str::trim_start);
    let lines =
        rows.iter().map(|row| Ok(fill(table.unwrap_or(&template), |action| evaluate(action, row))? + "\n"));
    let text = lines.collect::<Result<String>>()?;
    let Some(template) = table else { return Ok(text) };
    let titles = fill(template, |action| Some(action.rsplit('.').next()?.to_uppercase()))?;
    Ok(align(&format!("{titles}\n{text}")))
}

/// Aligns the columns that tabs separate.
pub fn align(text: &str) -> String {
    let rows: Vec<Vec<_>> = text.lines().map(|line| line.split('\t').map(printable).collect()).collect();
    let widths = table::widths(rows.first().map(Vec::as_slice).unwrap_or_default(), &rows);
    rows.iter().map(|row| table::line(row, &widths, None)).collect()
}

fn fill(mut template: &str, value: impl Fn(&str) -> Option<String>) -> Result<String> {
    let mut text = String::new();
    while let Some((before, rest)) = template.split_once("{{") {
        let found = rest.split_once("}}").and_then(|(action, after)| Some((value(action.trim())?, after)));
        let (value, after) = found.ok_or_else(|| usage!(
            "--format: cannot evaluate {{{{{rest}: only fields and the function json are supported\nnext: --format json shows the fields"
        ))?;
        text.extend([before, &value]);
        template = after;
    }
    Ok(text + template)
}

fn evaluate(action: &str, row: &Value) -> Option<String> {
    let quoted = action.strip_prefix("json ").map(str::trim);
    let value = match quoted.unwrap_or(action).strip_prefix('.')? {
        "" => row,
        field => row.get(field)?,
    };
    Some(value.as_str().filter(|_| quoted.is_none()).map_or_else(|| value.to_string(), printable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_evaluated_completely_or_rejected() {
        let rows = [serde_json::json!({ "Code": 7, "Name": "web.1" })];
        for (format, expected) in [
            ("json", Some("{\"Code\":7,\"Name\":\"web.1\"}\n")),
            ("table", Some("NAME   CODE\nweb.1  7\n")),
            ("{{ .Name }}\\t{{json .Name}}!", Some("web.1\t\"web.1\"!\n")),
            ("{{.Size}}", None),
            ("{{upper .Name}}", None),
            ("{{.Name", None),
        ] {
            assert_eq!(render(format, &["Name", "Code"], &rows).ok().as_deref(), expected, "{format}");
        }
    }
}
