//! `skein volume restore --node`: previews the masters' operation, starts it, and follows it.

use std::{collections::BTreeSet, time::Duration};

use skein_output::{operation::unsuccessful, text, volume::replica as replica_name};
use skein_proto::v1::{Liveness, Operation, OperationState, OperationStep, RestoreNodeRequest, VolumeBackup};

use super::{
    RestoreArgs,
    loss::{confirm_loss, not_restored, report_remains},
};
use crate::{app::App, command::resources::volume::warn, failure::Result, terminal::meter::ProgressMeter};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn restore_node(app: &App, args: &RestoreArgs, name: &str) -> Result<()> {
    let node = app.api.node(name).await?;
    let request = RestoreNodeRequest {
        node: node.id.clone(),
        to_node: args.to.clone().unwrap_or_default(),
        at: args.at.map(Into::into),
        from_cluster: args.from_cluster.clone().unwrap_or_default(),
        ..Default::default()
    };
    let preview = app.api.preview_node_restore(request.clone()).await?;
    warn(app, &preview.warnings);
    // A node that has just failed may be marked as down during the preview, which then discards its writes.
    let mut node = app.api.node(&node.id).await?;
    let (mut operation, is_lost) =
        (preview.operation.unwrap_or_default(), node.liveness() != Liveness::Ready);
    // A deployer sees no backups of other stacks, so their data would be reported as having none.
    let is_confined = !operation.deployer.is_empty();
    node.data.retain(|data| !is_confined || operation.steps.iter().any(|step| step.target == data.owner));
    // With an ID, it is not a preview: an earlier command has started it.
    if operation.id.is_empty() && !operation.steps.is_empty() {
        if is_lost {
            let dates = operation.steps.iter().filter_map(|step| {
                Some((step.target.as_str(), text::instant(step.backup_created_at.as_ref())?))
            });
            let saved = saved_replicas(&operation, &other_backups(app, &operation).await?);
            confirm_loss(app, args, &node, dates.collect(), saved).await?;
        }
        app.on_interrupt("the restore may have started; next: skein operation ls".to_owned());
        operation = app.api.restore_node(request).await?;
    }
    if !operation.id.is_empty() {
        operation = follow(app, operation).await?;
    }
    let (count, total) = (unsuccessful(&operation).count(), operation.steps.len());
    if count > 0 && !operation.message.is_empty() {
        return Err(failed!(
            "{count} of {total} replicas were not restored, because {}\nnext: skein service ls",
            operation.message
        ));
    }
    if is_lost {
        report_remains(app, args, &node, count == 0, is_confined).await?;
    }
    if count == 0 {
        return Ok(());
    }
    // The hint abandons data, so it is omitted if the repository cannot be read.
    let lacks_backups = is_lost
        && other_backups(app, &operation).await.is_ok_and(|backups| {
            let saved = saved_replicas(&operation, &backups);
            unsuccessful(&operation).any(|step| !saved.contains(&step.target))
        });
    Err(not_restored(count, total, lacks_backups.then_some(name)))
}

/// Lists the repository only if a step has no backup, which may just mean that the options select none.
async fn other_backups(app: &App, operation: &Operation) -> Result<Vec<VolumeBackup>> {
    if operation.steps.iter().all(|step| !step.backup_id.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(app.api.volume_backups("", true).await?.backups)
}

/// The operation's replicas that have any backup.
fn saved_replicas(operation: &Operation, backups: &[VolumeBackup]) -> BTreeSet<String> {
    let listed: BTreeSet<_> = backups.iter().map(replica_name).collect();
    let saved =
        operation.steps.iter().filter(|step| !step.backup_id.is_empty() || listed.contains(&step.target));
    saved.map(|step| step.target.clone()).collect()
}

/// Reports each change of a step, and returns the finished operation.
pub async fn follow(app: &App, mut operation: Operation) -> Result<Operation> {
    let id = operation.id.clone();
    app.terminal.note(&format!("The masters run this restore. To stop it, run skein operation cancel {id}"));
    app.on_interrupt(format!("the restore continues in the background; next: skein operation inspect {id}"));
    let mut meter = ProgressMeter::new(&app.terminal);
    let mut reported = vec![OperationState::Waiting; operation.steps.len()];
    loop {
        for (step, reported) in operation.steps.iter().zip(&mut reported) {
            if std::mem::replace(reported, step.state()) != step.state() {
                meter.clear();
                report(app, step)?;
            }
        }
        if operation.finished_at.is_some() {
            return Ok(operation);
        }
        // The meter has one line, so it shows the first of the concurrent steps.
        if let Some((name, progress)) =
            operation.steps.iter().find_map(|step| Some((&step.target, step.progress?)))
        {
            meter.show(name, &progress);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = app.api.operation(&id).await?;
    }
}

fn report(app: &App, step: &OperationStep) -> Result<()> {
    let (name, message) = (&step.target, text::printable(&step.message));
    match step.state() {
        OperationState::Running => {
            let at =
                text::instant(step.backup_created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default();
            let point = match step.original_on.as_str() {
                "" => format!("backup {:.8} taken", step.backup_id),
                node => format!("the original that a move left on {node}"),
            };
            app.terminal.note(&format!("restoring {name} from {point} at {at}"));
        }
        OperationState::Succeeded => {
            for note in &step.notes {
                app.terminal.print_stderr(&format!("{name}: {}", text::printable(note)));
            }
            app.report(&format!("{name} restored on {}\n", step.node))?;
        }
        OperationState::Skipped => app.terminal.note(&format!("skipped {name}: {message}")),
        OperationState::Failed | OperationState::Canceled => {
            app.terminal.print_stderr(&format!("failed to restore {name}: {message}"));
        }
        OperationState::Waiting | OperationState::Unspecified => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_counts_even_if_the_options_do_not_select_it() {
        let steps = [("cache.1", ""), ("db.1", ""), ("web.1", "0a")].map(|(target, backup)| OperationStep {
            target: target.to_owned(),
            backup_id: backup.to_owned(),
            ..OperationStep::default()
        });
        let operation = Operation { steps: steps.into(), ..Operation::default() };
        let later = VolumeBackup { service: "db".to_owned(), slot: 1, ..VolumeBackup::default() };
        assert_eq!(Vec::from_iter(saved_replicas(&operation, &[later])), ["db.1", "web.1"]);
    }
}
