//! `skein simulate autoscale`: replays a recorded demand series through the masters' autoscaler.

use std::{fs, path::PathBuf, time::Duration};

use skein_common::service::{AutoscaleMode, AutoscalePolicy};
use skein_compose as compose;
use skein_output::OutputFormat;
use skein_simulate::autoscale::{
    chart, document,
    reference::{self, BaselineScaler},
    replay::{self, ReplaySettings},
    series::DemandSeries,
    table,
};

use super::{InputFile, print};
use crate::{
    failure::{Failure, Result},
    terminal::Terminal,
};

/// Replay a demand series through the autoscaler and show the cost and unmet demand
///
/// The series is a CSV file with a header row followed by timestamp,value rows. Each value is the demand per minute, in
/// the same unit as the capacity per instance. Steps longer than one minute are interpolated, and the autoscaler makes
/// one decision per step. The policy file has the same content as x-skein.autoscale in a Compose file. Its target must
/// be load, cpu or requests.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    skein simulate autoscale --policy policy.yaml --series demand.csv --capacity-per-instance 2000\n  \
    skein simulate autoscale --policy policy.yaml --series demand.csv --capacity-per-instance 5 \
    --start-delay 5m --mode reactive --json --svg demand.svg")]
pub struct SimulateAutoscaleArgs {
    /// YAML file containing the autoscale policy
    #[arg(long, value_name = "FILE")]
    policy: PathBuf,
    /// CSV file containing the demand series
    #[arg(long, value_name = "FILE")]
    series: PathBuf,
    /// Demand that one instance can serve at full utilization
    #[arg(long, value_name = "NUMBER")]
    capacity_per_instance: f64,
    /// Time from a scaling decision until a new instance is serving, such as 90s; a bare number means minutes
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = delay)]
    start_delay: Duration,
    /// Override the policy's mode: reactive, predictive, hybrid, schedule or off
    #[arg(long, value_name = "MODE", value_parser = mode)]
    mode: Option<AutoscaleMode>,
    /// Print the results as JSON; same as --output json
    #[arg(long)]
    json: bool,
    /// Compare with baseline autoscalers: trend extrapolation, the previous day's growth, and perfect foresight
    #[arg(long)]
    references: bool,
    /// Write a chart of demand, capacity and forecast to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

fn delay(text: &str) -> Result<Duration, String> {
    let parsed = match text.parse::<u32>() {
        Ok(minutes) => Some(Duration::from_secs(60) * minutes),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    let parsed = parsed.ok_or_else(|| format!("{text:?} is not a duration such as 90s or 5m"))?;
    if parsed > Duration::from_secs(24 * 3600) {
        return Err("must not exceed one day".to_owned());
    }
    Ok(parsed)
}

fn mode(text: &str) -> Result<AutoscaleMode, String> {
    let found = AutoscaleMode::ALL.into_iter().find(|mode| mode.name() == text);
    found.ok_or_else(|| {
        let names = AutoscaleMode::ALL.map(AutoscaleMode::name);
        format!("expected one of {}", names.join(", "))
    })
}

pub fn run(terminal: &Terminal, format: OutputFormat, args: &SimulateAutoscaleArgs) -> Result<()> {
    let policy = policy(args)?;
    let series = DemandSeries::read(InputFile::read(&args.series)?.file()).map_err(Failure::Usage)?;
    series.notes.iter().for_each(|note| terminal.note(note));
    let capacity = args.capacity_per_instance;
    let setting = ReplaySettings::new(&policy, capacity, args.start_delay).map_err(Failure::Usage)?;
    let report = replay::run(&setting, &series);
    if let Some(path) = &args.svg {
        let picture = chart::render(&series, &report, capacity);
        fs::write(path, picture).map_err(|error| usage!("{}: {error}", path.display()))?;
    }
    let format = if args.json { OutputFormat::Json } else { format };
    let mut others = Vec::new();
    let is_table = matches!(format, OutputFormat::Table | OutputFormat::Wide);
    if args.references || (is_table && policy.mode != AutoscaleMode::Reactive) {
        let as_now = AutoscalePolicy { mode: AutoscaleMode::Reactive, ..policy.clone() };
        let setting = ReplaySettings::new(&as_now, capacity, args.start_delay).map_err(Failure::Usage)?;
        others.push(("reactive", replay::run(&setting, &series)));
    }
    if args.references {
        let run = |one: BaselineScaler| (one.name(), reference::run(one, &setting, &series));
        others.extend(BaselineScaler::ALL.map(run));
    }
    print(terminal, format, &document(&report, &others), &table(policy.mode, &report, &others))
}

fn policy(args: &SimulateAutoscaleArgs) -> Result<AutoscalePolicy> {
    let InputFile { name, text } = InputFile::read(&args.policy)?;
    let mut policy = compose::policy(&name, &text).map_err(|found| {
        let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
        Failure::Usage(lines.join("\n"))
    })?;
    policy.mode = args.mode.unwrap_or(policy.mode);
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_and_delays_are_read() {
        assert!(mode("fast").unwrap_err().contains("hybrid"));
        assert_eq!(delay("5"), Ok(Duration::from_secs(300)));
        assert_eq!(delay("90s"), Ok(Duration::from_secs(90)));
        assert!(delay("soon").is_err() && delay("9 days").is_err());
    }
}
