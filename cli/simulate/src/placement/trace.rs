//! Reads nodes and instances from CSV traces. The column names determine the format.
//!
//! Invariant: errors include the file, line and column.

use skein_common::{
    Resources,
    placement::{GenericRequest, GenericResource, WHOLE_MILLIS},
};

use crate::{
    TextFile,
    sheet::{Sheet, SheetRow},
};

/// Columns that distinguish the formats of traces.
const NODE_FORMS: [&[&str]; 2] =
    [&["sn", "cpu_milli", "memory_mib", "gpu"], &["gpu_model", "gpu_capacity_num", "cpu_num", "node_name"]];
const INSTANCE_FORMS: [&[&str]; 3] = [
    &["name", "cpu_milli", "memory_mib", "num_gpu", "gpu_milli"],
    &["app_name", "cpu_request", "gpu_request", "memory_request"],
    &["cpu", "memory", "job_id", "task_id", "instances_num"],
];
const MAX_ROWS: usize = 20_000_000;
const GPU: &str = "gpu";
const MIB: u64 = 1 << 20;
const GIB: f64 = 1_073_741_824.0;
/// Node memory for traces that omit it: more than any instance requests.
const UNLIMITED: u64 = 1 << 50;

pub struct Trace {
    pub nodes: Vec<TraceNode>,
    pub instances: Vec<TraceInstances>,
    pub has_memory: bool,
    /// Resources that instances request and no node has.
    pub ignored: Vec<String>,
    /// Notes about skipped rows.
    pub notes: Vec<String>,
}

pub struct TraceNode {
    pub name: String,
    pub capacity: Resources,
    pub generic: Vec<GenericResource>,
}

/// Instances with equal requests. They belong to one service if it has a name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceInstances {
    pub service: Option<String>,
    pub count: u32,
    pub reservation: Resources,
    pub generic: Vec<GenericRequest>,
    pub max_per_node: Option<u32>,
    pub priority: Option<u8>,
}

impl Trace {
    /// # Errors
    /// When a file is not a table in a known format.
    pub fn read(nodes: TextFile<'_>, instances: TextFile<'_>) -> Result<Self, String> {
        let is_known = |forms: &[&[&str]], names: &[String]| {
            forms.iter().any(|form| form.iter().all(|name| names.iter().any(|known| known == name)))
        };
        let nodes = Sheet::read(nodes, MAX_ROWS, |names| is_known(&NODE_FORMS, names))?;
        let instances = Sheet::read(instances, MAX_ROWS, |names| is_known(&INSTANCE_FORMS, names))?;
        let has_memory = nodes.has("memory_mib");
        let mut notes = nodes.notes.clone();
        notes.extend(instances.notes.iter().cloned());
        let nodes = read_nodes(&nodes)?;
        if nodes.is_empty() {
            return Err("the nodes file has no rows below the header".to_owned());
        }
        let machine = nodes.iter().map(|node| node.capacity.memory_bytes).max().unwrap_or(0);
        let mut instances = read_instances(&instances, machine)?;
        let ignored = drop_unknown_resources(&nodes, &mut instances);
        Ok(Self { nodes, instances, has_memory, ignored, notes })
    }

    /// Returns the number of instances.
    pub fn count(&self) -> u64 {
        self.instances.iter().map(|instances| u64::from(instances.count)).sum()
    }
}

/// Removes requests for resources that do not occur in the trace of nodes, and returns their names.
fn drop_unknown_resources(nodes: &[TraceNode], instances: &mut [TraceInstances]) -> Vec<String> {
    let known = |name: &str| nodes.iter().flat_map(|node| &node.generic).any(|there| there.name == name);
    let asked = instances.iter().flat_map(|instances| &instances.generic);
    let mut names: Vec<_> = asked.map(|request| request.name.clone()).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|name| name != GPU && !known(name));
    for instances in instances {
        instances.generic.retain(|request| !names.contains(&request.name));
    }
    names.into_iter().map(|name| format!("{name}: no node specifies its capacity")).collect()
}

fn read_nodes(table: &Sheet) -> Result<Vec<TraceNode>, String> {
    let read = if table.has_all(NODE_FORMS[0]) {
        openb_node
    } else if table.has_all(NODE_FORMS[1]) {
        spot_node
    } else {
        return Err(table.unknown_form(
            "sn,cpu_milli,memory_mib,gpu,model or gpu_model,gpu_capacity_num,cpu_num,node_name",
        ));
    };
    table.rows().map(read).collect()
}

fn openb_node(row: SheetRow<'_>) -> Result<TraceNode, String> {
    Ok(TraceNode {
        name: row.name("sn")?,
        capacity: Resources {
            cpu_millis: row.number("cpu_milli")?,
            memory_bytes: row.number::<u64>("memory_mib")?.saturating_mul(MIB),
        },
        generic: gpus(row.number("gpu")?, row.text("model")),
    })
}

fn spot_node(row: SheetRow<'_>) -> Result<TraceNode, String> {
    Ok(TraceNode {
        name: row.name("node_name")?,
        capacity: Resources { cpu_millis: row.amount("cpu_num", 1_000.0)?, memory_bytes: UNLIMITED },
        generic: gpus(row.number("gpu_capacity_num")?, row.text("gpu_model")),
    })
}

fn gpus(count: u16, model: &str) -> Vec<GenericResource> {
    if count == 0 {
        return Vec::new();
    }
    vec![GenericResource { name: GPU.to_owned(), model: model.to_owned(), count }]
}

/// `machine` is the memory of the largest node. Some traces give requests as fractions of a machine.
fn read_instances(table: &Sheet, machine: u64) -> Result<Vec<TraceInstances>, String> {
    if table.has_all(INSTANCE_FORMS[0]) {
        table.rows().map(openb_instance).collect()
    } else if table.has_all(INSTANCE_FORMS[1]) {
        table.rows().map(dlrm_instance).collect()
    } else if table.has_all(INSTANCE_FORMS[2]) {
        table.rows().map(|row| job_instances(row, machine)).collect()
    } else {
        Err(table.unknown_form(
            "name,cpu_milli,memory_mib,num_gpu,gpu_milli or instance_sn,app_name,cpu_request,gpu_request,\
             memory_request or cpu,memory,job_id,task_id,instances_num",
        ))
    }
}

fn openb_instance(row: SheetRow<'_>) -> Result<TraceInstances, String> {
    let (count, millis): (u16, u16) = (row.number("num_gpu")?, row.number("gpu_milli")?);
    let models = row.text("gpu_spec").split('|').filter(|model| !model.is_empty());
    let models = models.map(str::to_owned).collect();
    let request = GenericRequest { name: GPU.to_owned(), count, millis: millis.min(WHOLE_MILLIS), models };
    let is_asked = request.count > 0 && request.millis > 0;
    Ok(TraceInstances {
        count: 1,
        reservation: Resources {
            cpu_millis: row.number("cpu_milli")?,
            memory_bytes: row.number::<u64>("memory_mib")?.saturating_mul(MIB),
        },
        generic: is_asked.then_some(request).into_iter().collect(),
        priority: match row.text("qos") {
            "LS" | "Guaranteed" => Some(80),
            "BE" => Some(20),
            _ => None,
        },
        ..TraceInstances::default()
    })
}

fn dlrm_instance(row: SheetRow<'_>) -> Result<TraceInstances, String> {
    let whole = |name: &str, column: &str| -> Result<Option<GenericRequest>, String> {
        if !row.has(column) || row.text(column).is_empty() {
            return Ok(None);
        }
        let count = u16::try_from(row.amount(column, 1.0)?).unwrap_or(u16::MAX);
        let request =
            GenericRequest { name: name.to_owned(), count, millis: WHOLE_MILLIS, models: Vec::new() };
        Ok((count > 0).then_some(request))
    };
    let requests =
        [whole(GPU, "gpu_request")?, whole("rdma", "rdma_request")?, whole("disk", "disk_request")?];
    let most = match row.text("max_instance_per_node") {
        "" | "-1" => None,
        _ => Some(row.number("max_instance_per_node")?),
    };
    Ok(TraceInstances {
        service: Some(row.text("app_name").to_owned()),
        count: 1,
        reservation: Resources {
            cpu_millis: row.amount("cpu_request", 1_000.0)?,
            memory_bytes: row.amount("memory_request", GIB)?,
        },
        generic: requests.into_iter().flatten().collect(),
        max_per_node: most,
        priority: None,
    })
}

#[allow(clippy::cast_precision_loss)] // a fraction of a machine is not exact either
fn job_instances(row: SheetRow<'_>, machine: u64) -> Result<TraceInstances, String> {
    let machine = if machine == UNLIMITED { 0.0 } else { machine as f64 };
    Ok(TraceInstances {
        service: Some(format!("{}.{}", row.text("job_id"), row.text("task_id"))),
        count: row.number("instances_num")?,
        reservation: Resources {
            cpu_millis: row.amount("cpu", 1_000.0)?,
            memory_bytes: row.amount("memory", machine)?,
        },
        ..TraceInstances::default()
    })
}
