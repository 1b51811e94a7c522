//! Tests of valid traces, invalid traces, and the results of a replay.

use skein_common::placement::PlacementStrategy;

use super::*;
use crate::TextFile;

const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\na,8000,16384,2,T4\nb,8000,16384,0,\n";
const INSTANCES: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n\
    i1,2000,1024,1,500,T4|P100\ni2,2000,1024,1,1000,\ni3,9000,1024,0,0,\ni4,1000,1024,1,500,V100\n";

fn trace(nodes: &str, instances: &str) -> Result<Trace, String> {
    Trace::read(
        TextFile { name: "nodes.csv", text: nodes },
        TextFile { name: "instances.csv", text: instances },
    )
}

#[test]
fn trace_format_is_detected_from_columns() {
    let spot = "gpu_model,gpu_capacity_num,cpu_num,node_name\nA,4,192,0\n";
    let dlrm = "instance_sn,role,app_name,cpu_request,gpu_request,rdma_request,memory_request,disk_request,\
        max_instance_per_node\ni0,HN,app_0,12,1,25,120.0,640.0,8\ni1,HN,app_0,12,1,25,120.0,640.0,8\n";
    let jobs =
        ",submit_time,duration,cpu,memory,job_id,task_id,instances_num,disk\n0,5,1.5,0.5,0.25,1,1,3,0\n";
    for (nodes, instances, asked, rejected) in
        [(NODES, INSTANCES, 4, 2), (spot, dlrm, 2, 0), (NODES, jobs, 3, 0), (spot, jobs, 3, 0)]
    {
        let trace = trace(nodes, instances).unwrap();
        for strategy in [PlacementStrategy::Spread, PlacementStrategy::Binpack, PlacementStrategy::Balanced] {
            let report = PlacementReplay::new(&trace, None).run(strategy).unwrap();
            assert_eq!((report.asked, report.rejected), (asked, rejected), "{strategy} {instances}");
        }
    }
}

#[test]
fn invalid_traces_are_reported() {
    let bad_number = NODES.replace("b,8000", "b,eight");
    let short = format!("{INSTANCES}i5,1\n");
    for (nodes, instances, expected) in [
        (bad_number.as_str(), INSTANCES, "nodes.csv:3: cpu_milli: \"eight\" is not a whole number"),
        (NODES, short.as_str(), "instances.csv:6: this row has 2 columns, but the first row has 6"),
        ("x,y\n1,2\n", INSTANCES, "nodes.csv:1: the columns x,y are not recognized"),
    ] {
        let error = trace(nodes, instances).err().unwrap();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn fgd_protocol_requests_130_percent_and_is_deterministic() {
    let trace = trace(NODES, INSTANCES).unwrap();
    let run = |seed| {
        let report = PlacementReplay::new(&trace, Some(FgdProtocol { seed }))
            .run(PlacementStrategy::Balanced)
            .unwrap();
        (report.asked, report.rejected, report.gpu_percent_at_100, report.gpu_percent_at_130)
    };
    assert_eq!(run(7), run(7));
    let (.., at_100, at_130) = run(7);
    assert!(at_100.is_some() && at_130.is_some());
}

#[test]
fn json_field_names_are_stable() {
    let trace = trace(NODES, INSTANCES).unwrap();
    let value = results_json(&PlacementReplay::new(&trace, None).run(PlacementStrategy::Binpack).unwrap());
    let names: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
    let mut expected = [
        "gpu_allocated_percent_at_100",
        "gpu_allocated_percent_at_130",
        "cpu_allocated_percent",
        "rejected",
        "placements_per_second",
        "p50_us",
        "p99_us",
    ];
    expected.sort_unstable();
    assert_eq!(names.iter().map(String::as_str).collect::<std::collections::BTreeSet<_>>(), expected.into());
}

#[test]
fn replay_cost_depends_on_placed_instances_only() {
    let jobs = "cpu,memory,job_id,task_id,instances_num\n1,0.1,1,1,1000000000\n1,0.1,1,1,1000000000\n";
    let trace = trace(NODES, jobs).unwrap();
    let report = PlacementReplay::new(&trace, None).run(PlacementStrategy::Spread).unwrap();
    assert_eq!((report.asked, report.asked - report.rejected), (2_000_000_000, 16));
    let nothing = jobs.replace("1,0.1,", "0,0,");
    let trace = self::trace(NODES, &nothing).unwrap();
    assert!(trace.count() > MAX_INSTANCES);
}

#[test]
fn a_node_needs_a_name() {
    let error = trace("sn,cpu_milli,memory_mib,gpu\n,1000,1024,0\n", INSTANCES).err().unwrap();
    assert!(error.ends_with(":2: sn: \"\" is not a name"), "{error}");
}
