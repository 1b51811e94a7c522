//! Tests `skein simulate` from its input files to its output, without a master.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CliOutput, skein};

const SERIES: &str =
    "timestamp,value\n2026-03-01 10:00:00,8\n2026-03-01 10:01:00,95\n2026-03-01 10:02:00,8\n";
const AUTOSCALE: &str = "autoscale --policy @policy.yaml --series @series.csv --capacity-per-instance 10";

fn folder_with(files: &[(&str, &[u8])]) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, content) in files {
        fs::write(folder.path().join(name), content).expect("a file");
    }
    folder
}

/// `@` stands for the directory, in the arguments and in messages.
async fn simulate(folder: &TempDir, arguments: &str) -> CliOutput {
    let folder = format!("{}/", folder.path().display());
    let ended = skein(&["unused"], &format!("simulate {}", arguments.replace('@', &folder))).await;
    CliOutput { err: ended.err.replace(&folder, "@"), ..ended }
}

fn figures(ended: &CliOutput) -> Value {
    assert_eq!(ended.code, 0, "{}", ended.err);
    serde_json::from_str(&ended.out).expect("JSON")
}

#[tokio::test]
async fn placements_are_shown_in_each_format() {
    let folder = folder_with(&[
        ("nodes.csv", b"sn,cpu_milli,memory_mib,gpu,model\na,4000,8192,0,\n"),
        ("instances.csv", b"name,cpu_milli,memory_mib,num_gpu,gpu_milli\ni1,3000,1,0,0\ni2,3000,1,0,0\n"),
    ]);
    let line = "placement --nodes @nodes.csv --instances @instances.csv";
    let shown = figures(&simulate(&folder, &format!("{line} --json")).await);
    assert_eq!((&shown["rejected"], &shown["cpu_allocated_percent"]), (&json!(1), &json!(75.0)));
    assert!(simulate(&folder, &format!("{line} -o yaml")).await.out.contains("rejected: 1\n"));
    assert!(simulate(&folder, line).await.out.contains("cpu allocated           75.00 %\n"));
}

#[tokio::test]
async fn autoscale_replay_is_compared_with_baselines_and_charted() {
    let folder =
        folder_with(&[("policy.yaml", b"targets: { load: 80% }\n"), ("series.csv", SERIES.as_bytes())]);
    let shown = figures(&simulate(&folder, &format!("{AUTOSCALE} --references --json --svg @x.svg")).await);
    assert!(shown["unserved_percent"].as_f64().unwrap() > 0.0, "{shown}");
    assert_eq!(shown["references"].as_object().unwrap().len(), 4, "{shown}");
    assert!(fs::read_to_string(folder.path().join("x.svg")).unwrap().ends_with("</svg>\n"));
}

#[tokio::test]
async fn firings_are_compared_with_the_windows_of_their_series() {
    let windows = json!({
        "data/other.csv": [],
        "data/series.csv": [["2026-03-01 10:00:30.000000", "2026-03-01 10:01:30.000000"]],
    });
    let folder = folder_with(&[
        ("rules.yaml", b"rules: [{alert: High, expr: series > 90}]\n"),
        ("series.csv", format!("{SERIES}Total,111\n").as_bytes()),
        ("windows.json", windows.to_string().as_bytes()),
    ]);
    let line = "alert --rules @rules.yaml --series @series.csv --windows @windows.json";
    let ended = simulate(&folder, line).await;
    assert!(ended.out.starts_with("High: fired 1 time(s), precision 100 % (1 of 1)"), "{ended:?}");
    assert!(ended.err.contains("@series.csv:5: the total in the last row is ignored"), "{ended:?}");
    let other = figures(&simulate(&folder, &format!("{line} --name other.csv --json")).await);
    assert_eq!(other[0]["precision"], 0.0);
    let unknown = simulate(&folder, &format!("{line} --name x --quiet")).await;
    assert_eq!(
        (unknown.code, unknown.err.as_str()),
        (64, "skein: @windows.json: there is no entry for \"x\"\n")
    );
}

#[tokio::test]
async fn utf16_is_accepted_and_unreadable_files_are_reported() {
    let folder = folder_with(&[("policy.yaml", b"targets: { load: 80% }\n")]);
    let missing = simulate(&folder, AUTOSCALE).await;
    assert!(missing.code == 64 && missing.err.starts_with("skein: @series.csv: "), "{missing:?}");
    let with = async |series: &[u8]| {
        fs::write(folder.path().join("series.csv"), series).unwrap();
        simulate(&folder, AUTOSCALE).await
    };
    let utf16: Vec<u8> = format!("\u{feff}{SERIES}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (plain, wide) = (with(SERIES.as_bytes()).await, with(&utf16).await);
    assert_eq!((plain.code, &plain), (0, &wide));
    let latin = with(b"t,v\n2026,caf\xe9\n").await;
    assert!(latin.code == 64 && latin.err.contains("line 2 is not UTF-8"), "{latin:?}");
}
