//! `skein alert`: lists alerts, and manages their rules, receivers and silences.

mod add;
mod remove;

use std::{path::PathBuf, time::Duration};

use skein_common::alert::AlertConfig;
use skein_compose::{
    alerts::{self, AlertFile},
    diagnostic::suggest,
};
use skein_output::{OutputFormat, pretty, text, yaml};
use skein_proto::{
    convert::duration_to_wire,
    v1::{self, AlertPhase},
};

use crate::{
    app::App,
    command::each,
    failure::{Failure, Result},
    files,
};

/// List alerts and manage alert rules, receivers and silences
#[derive(Debug, clap::Subcommand)]
pub enum AlertCommand {
    /// List pending, firing and recently resolved alerts
    #[command(
        visible_alias = "list",
        after_help = "\
Examples:
  skein alert ls
  skein alert ls --firing
  skein alert ls severity=critical 'service=~\"shop_.*\"'
  skein alert ls -o json"
    )]
    Ls {
        /// Filter by label: name=value, name!=value, name=~"pattern", name!~"pattern"
        #[arg(value_name = "MATCHER")]
        matchers: Vec<String>,
        /// Show only firing alerts that are neither silenced nor inhibited
        #[arg(long)]
        firing: bool,
    },
    /// List the active alert rules, including the default rules, and the receivers
    #[command(after_help = "\
Examples:
  skein alert rules
  skein alert rules -o wide       also show the expressions
  skein alert rules NodeDown -o yaml")]
    Rules {
        /// Show only these rules
        #[arg(value_name = "RULE")]
        rules: Vec<String>,
    },
    Add(add::AddArgs),
    Rm(remove::RmArgs),
    Apply(ApplyArgs),
    /// Print the alert configuration in the format that skein alert apply reads
    #[command(after_help = "Example:\n  skein alert config > alerts.yaml")]
    Config,
    /// Send a test alert to receivers and report whether it was delivered
    #[command(after_help = "Example:\n  skein alert test pager")]
    Test {
        /// Receiver names
        #[arg(required = true)]
        receivers: Vec<String>,
    },
    #[command(subcommand, visible_alias = "silences")]
    Silence(SilenceCommand),
}

/// Replace the alert rules, routes, receivers and inhibitions from a file
///
/// If the file contains an error, skein reports the line and changes nothing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein alert apply -f alerts.yaml
  skein alert apply -f alerts.yaml --dry-run
  skein alert config > alerts.yaml       export the current configuration")]
pub struct ApplyArgs {
    /// Configuration file, or - for standard input
    #[arg(long, short, value_name = "FILE")]
    pub file: PathBuf,
    /// Validate the file without applying it
    #[arg(long)]
    pub dry_run: bool,
    /// Fail if the configuration has changed since this etag was printed
    #[arg(long, value_name = "ETAG", default_value = "", hide_default_value = true)]
    pub etag: String,
}

/// Silence alerts for a limited time
#[derive(Debug, clap::Subcommand)]
pub enum SilenceCommand {
    /// Suppress notifications for alerts that match all the given matchers
    ///
    /// Silenced alerts are still evaluated and listed. Receivers that were already notified of an alert are still
    /// notified when it resolves.
    #[command(after_help = "\
Examples:
  skein alert silence add node=n3 --for 2h --comment 'new disks'
  skein alert silence add alertname=ServiceBelowDesired 'service=~\"shop_.*\"' --for 30m")]
    Add {
        /// Label matcher: name=value, name!=value, name=~"pattern", name!~"pattern"
        #[arg(required = true, value_name = "MATCHER")]
        matchers: Vec<String>,
        /// Duration of the silence
        #[arg(long = "for", value_name = "DURATION", value_parser = humantime::parse_duration)]
        lasts: Duration,
        /// Reason for the silence, shown in lists
        #[arg(long, default_value = "", hide_default_value = true)]
        comment: String,
        /// Author of the silence, shown in lists [default: your username]
        #[arg(long, env = "USER", default_value = "", hide_default_value = true, hide_env_values = true)]
        author: String,
    },
    /// List silences, including recently expired ones
    #[command(visible_alias = "list", after_help = "Example:\n  skein alert silence ls")]
    Ls {
        /// Show only active and upcoming silences
        #[arg(long)]
        active: bool,
    },
    /// Expire silences immediately
    #[command(after_help = "Example:\n  skein alert silence expire 0a1b2c3d4e5f6")]
    Expire {
        /// Silence IDs
        #[arg(required = true)]
        silences: Vec<String>,
    },
}

pub async fn run(app: &App, command: AlertCommand) -> Result<()> {
    match command {
        AlertCommand::Ls { matchers, firing } => {
            let mut found = app.api.alerts(matchers).await?;
            if firing {
                found.retain(is_firing_unmuted);
            }
            found.sort_by_key(|alert| (rank(alert), name(alert), alert.labels.get("service").cloned()));
            app.print_list(&found)
        }
        AlertCommand::Rules { rules: wanted } => rules(app, &wanted).await,
        AlertCommand::Add(args) => add::run(app, args).await,
        AlertCommand::Rm(args) => remove::run(app, &args).await,
        AlertCommand::Apply(args) => apply(app, args).await,
        AlertCommand::Config => {
            let (config, _) = app.api.alert_config().await?;
            let config = AlertConfig::try_from(config).map_err(|found| Failure::Failed(found.to_string()))?;
            let document = alerts::print(&config);
            let text = match app.format {
                OutputFormat::Json => pretty(&document),
                _ => yaml::render(&document),
            };
            Ok(app.terminal.print(&text)?)
        }
        AlertCommand::Test { receivers } => each(app, &receivers, |receiver| async move {
            match app.api.test_receiver(&receiver).await? {
                problem if problem.is_empty() => app.report(&format!("{receiver} received the test alert\n")),
                problem => Err(failed!("failed to deliver the test alert: {problem}")),
            }
        })
        .await
        .map(drop),
        AlertCommand::Silence(command) => silence(app, command).await,
    }
}

pub fn name(alert: &v1::Alert) -> String {
    alert.labels.get("alertname").cloned().unwrap_or_default()
}

fn is_firing_unmuted(alert: &v1::Alert) -> bool {
    let is_muted = !alert.silenced_by.is_empty() || !alert.inhibited_by.is_empty();
    alert.phase() == AlertPhase::Firing && !is_muted
}

/// Sort order of lists: firing before pending before resolved, then by severity.
fn rank(alert: &v1::Alert) -> u8 {
    let phase = match alert.phase() {
        AlertPhase::Firing if is_firing_unmuted(alert) => 0,
        AlertPhase::Firing => 4,
        AlertPhase::Pending => 8,
        AlertPhase::Resolved | AlertPhase::Unspecified => 12,
    };
    let severity = match alert.labels.get("severity").map_or("", String::as_str) {
        "critical" => 0,
        "warning" => 1,
        "none" => 3,
        _ => 2,
    };
    phase + severity
}

async fn rules(app: &App, wanted: &[String]) -> Result<()> {
    let v1::ListRulesResponse { rules, receivers } = app.api.alert_rules().await?;
    let name = |rule: &v1::RuleStatus| rule.rule.clone().unwrap_or_default().name;
    let is_wanted = |rule: &v1::RuleStatus| wanted.is_empty() || wanted.contains(&name(rule));
    let missing = wanted.iter().find(|wanted| !rules.iter().any(|rule| name(rule) == **wanted));
    if let Some(missing) = missing {
        let names: Vec<String> = rules.iter().map(name).collect();
        let meant = suggest::did_you_mean(missing, names.iter().map(String::as_str));
        let meant = meant.map(|question| format!("\n{question}")).unwrap_or_default();
        return Err(failed!("rule {missing} does not exist{meant}\nnext: skein alert rules"));
    }
    let rules: Vec<v1::RuleStatus> = rules.into_iter().filter(is_wanted).collect();
    app.print_list(&rules)?;
    let for_people = app.is_table();
    if for_people && wanted.is_empty() && !receivers.is_empty() {
        app.terminal.print("\n")?;
        app.print_list(&receivers)?;
    }
    Ok(())
}

async fn apply(app: &App, args: ApplyArgs) -> Result<()> {
    let shown = args.file.display().to_string();
    let text = files::read_text_argument(&app.folder, &args.file, files::MAX_TEXT_BYTES);
    let text = text.map_err(|error| usage!("{shown}: {error}"))?;
    let file = AlertFile::read(&shown, &text).map_err(Failure::File)?;
    for warning in file.warnings() {
        app.terminal.print_stderr(&warning.to_string());
    }
    let set = app.api.set_alert_config((&file.config).into(), args.etag, args.dry_run).await;
    let etag = set.map_err(|failure| match failure {
        // A newer master may report errors that this version of skein does not check for.
        Failure::Refused(refusal) if !refusal.fields.is_empty() => Failure::File(
            refusal.fields.iter().map(|(field, why)| file.diagnostic_for_field(field, why)).collect(),
        ),
        other => other,
    })?;
    let (rules, receivers) = (file.config.rules.len(), file.config.receivers.len());
    let (rules, receivers) = (text::count(rules, "rule"), text::count(receivers, "receiver"));
    let done = if args.dry_run { "would be set" } else { "set" };
    let etag = if args.dry_run { String::new() } else { format!(" (etag {etag})") };
    app.terminal.print_stderr(&format!("{rules} and {receivers} {done}{etag}"));
    Ok(())
}

async fn silence(app: &App, command: SilenceCommand) -> Result<()> {
    match command {
        SilenceCommand::Add { matchers, lasts, comment, author } => {
            let silence = v1::Silence { matchers, author, comment, ..v1::Silence::default() };
            let made = app.api.create_silence(silence, duration_to_wire(lasts)).await?;
            app.print_done(&made, &format!("silence {} expires in {}", made.id, text::exact_duration(lasts)))
        }
        SilenceCommand::Ls { active } => {
            let mut silences = app.api.silences().await?;
            if active {
                let now = text::now();
                silences.retain(|one| text::instant(one.ends_at.as_ref()).is_some_and(|ends| ends > now));
            }
            silences.sort_by_key(|one| std::cmp::Reverse(one.ends_at.map(|at| (at.seconds, at.nanos))));
            app.print_list(&silences)
        }
        SilenceCommand::Expire { silences } => each(app, &silences, |id| async move {
            app.api.expire_silence(&id).await?;
            app.report(&format!("silence {id} expired\n"))
        })
        .await
        .map(drop),
    }
}
