//! Checks that `docs/reference/metrics.md` lists every metric of masters and agents, and that `docs/grafana.json` uses no others.
//!
//! `BLESS=1` rewrites the tables.

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde_json::Value;
use skein_common::metric::catalogue::{AGENTS, MASTERS, MetricDefinition, MetricReporter};
use skein_master_metrics::expression::Expression;

const BEGIN: &str = "<!-- names -->\n";
const END: &str = "<!-- /names -->\n";

fn document(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

#[test]
fn generated_metric_reference_is_current() {
    let path = document("reference/metrics.md");
    let text = fs::read_to_string(&path).expect("docs/reference/metrics.md");
    let (before, rest) = text.split_once(BEGIN).expect("the mark where the tables begin");
    let (printed, after) = rest.split_once(END).expect("the mark where the tables end");
    let told = tables();
    if std::env::var_os("BLESS").is_some() {
        return fs::write(&path, format!("{before}{BEGIN}{told}{END}{after}")).expect("written");
    }
    assert_eq!(printed, told, "run `make docs` and review the diff");
}

fn tables() -> String {
    const HEAD: &str = "| Name | Type | Labels | Meaning |\n|---|---|---|---|\n";
    let reported_by = |reporter| {
        let own = MASTERS.iter().chain(AGENTS).filter(|metric| metric.reporter == reporter);
        own.map(row).collect::<String>()
    };
    let [leader, master, agents] =
        [MetricReporter::Leader, MetricReporter::Master, MetricReporter::Agent].map(reported_by);
    format!(
        "### Cluster: reported by the leader\n\n{HEAD}{leader}\n### Masters: each reports its own\n\n{HEAD}{master}\n\
         ### Each agent\n\n{HEAD}{agents}"
    )
}

fn row(MetricDefinition { name, kind, labels, help, .. }: &MetricDefinition) -> String {
    format!("| `{name}` | {} | {labels} | {} |\n", kind.name(), help.replace('|', "\\|"))
}

/// Collects every string with this key, at any depth.
fn texts<'a>(value: &'a Value, key: &str, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::String(text) if name == key => found.push(text),
                    other => texts(other, key, found),
                }
            }
        }
        Value::Array(all) => all.iter().for_each(|one| texts(one, key, found)),
        _ => {}
    }
}

/// The parts of a summary or histogram are documented under its name.
fn is_documented_metric(name: &str) -> bool {
    let families = ["", "_bucket", "_sum", "_count"].iter().filter_map(|end| name.strip_suffix(end));
    let mut families = families.filter(|family| !family.is_empty());
    families.any(|family| MASTERS.iter().chain(AGENTS).any(|metric| metric.name == family))
}

#[test]
fn the_dashboard_queries_only_documented_metrics() {
    let text = fs::read_to_string(document("grafana.json")).expect("docs/grafana.json");
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let (mut asked, mut variables) = (Vec::new(), Vec::new());
    texts(&dashboard, "expr", &mut asked);
    texts(&dashboard, "definition", &mut variables);
    assert!(asked.len() > 30 && variables.len() == 2);
    for text in &asked {
        let expression = text.replace("$__rate_interval", "5m").parse::<Expression>();
        let expression = expression.unwrap_or_else(|error| panic!("{text}: {error}"));
        for (selector, _) in expression.reads() {
            assert!(is_documented_metric(&selector.name), "{text}: nobody tells {:?}", selector.name);
        }
    }
    for text in variables {
        let asked = text.strip_prefix("label_values(").and_then(|rest| rest.split_once(", "));
        assert!(asked.is_some_and(|(name, _)| is_documented_metric(name)), "{text}");
    }
    let panels = dashboard["panels"].as_array().expect("panels");
    let ids: BTreeSet<_> = panels.iter().map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(ids.len(), panels.len(), "a panel's id is its own");
}
