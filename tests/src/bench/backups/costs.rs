//! Measures whether the cost of backups, restores and listings follows the real data.

use std::time::Instant;

use anyhow::Result;

use super::cpu_time;
use crate::{
    bench::{
        BenchSettings,
        results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
    },
    deployment::Deployment,
};

const STACK: &str = "services:
  app: { image: 'box:1', init: true, command: sleep 99999, volumes: ['data:/data'] }
volumes:
  data:
";
const IN_VOLUME: &str = "cd /var/lib/docker/volumes/shop_data/_data";
const SMALL: &str = "head -c 3000 /dev/urandom >rows";
const SPARSE: &str = "date +%N >map; truncate -s 200G map; date +%N >>map";
/// The machine's own disk has too few inodes.
const MANY: &str = "test -e 1 && exit; mount -t tmpfs many .; cd \"$PWD\"; seq 100000 | xargs touch";
const BACKUP: &str = "skein volume backup shop_app";
const RESTORE: &str = "skein volume restore shop_app.1";
/// A prune and the second copy may follow a backup.
const SETTLE: &str = "while sleep 0.3; pgrep -x skein-volumes; do :; done";

/// # Errors
/// When a command fails.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(1, 1, &super::super::options()).await?;
    let node = skein.node("n1")?;
    node.import_busybox().await?;
    node.run("skein backup disable").await?;
    skein.deploy("shop", STACK).await?;
    node.run(&format!("{IN_VOLUME}; {SMALL}; cd; skein backup enable --schedule @yearly; {SETTLE}")).await?;

    let mut table = ResultTable::new("Costs of backups, restores and listings", "");
    for (what, change, command, counts_cpu, most) in [
        ("backup of 3 kB: CPU time of Skein", SMALL, BACKUP, true, 0.3),
        ("restore of 3 kB: CPU time of Skein", ":", RESTORE, true, 0.3),
        ("backup of a sparse file of 200 GB", SPARSE, BACKUP, false, 5.0),
        ("restore of a sparse file of 200 GB", ":", RESTORE, false, 5.0),
        ("volume ls with 100,000 files", MANY, "skein volume ls", false, 0.2),
    ] {
        let mut figure = BenchMeasurement::new(MeasurementUnit::Seconds);
        for _ in 0..plan.rounds {
            node.run(&format!("{IN_VOLUME}; {change}")).await?;
            let (cpu, began) = (cpu_time(&skein)?, Instant::now());
            node.run(command).await?;
            let took = began.elapsed().as_secs_f64();
            node.run(SETTLE).await?;
            figure.add(if counts_cpu { cpu_time(&skein)? - cpu } else { took });
        }
        table.add(what, figure, None, Some(BenchTarget::AtMost(most)));
    }
    skein.machines.passed();
    Ok(table)
}
