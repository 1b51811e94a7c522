//! Reports the phases of a backup to the leader, which makes the pauses of a stack overlap and names their point.
//!
//! Invariant: a backup counts as simultaneous only if the leader's confirmation arrived while its writers were frozen.

use skein_proto::v1::{self, BackupPhase};
use tokio::time::{Instant, timeout_at};

use super::{LeaderLink, process::VolumeProcessInput};

pub(super) struct PhaseReporter<'a, 'b> {
    /// `None` = the leader expects no reports.
    leader: Option<&'a mut LeaderLink<'b>>,
    pub(super) shares_pause: bool,
    is_simultaneous: bool,
}

impl<'a, 'b> PhaseReporter<'a, 'b> {
    pub(super) fn new(leader: &'a mut LeaderLink<'b>, task: &v1::BackUpVolumes) -> Self {
        let leader = (!task.task_id.is_empty()).then_some(leader);
        Self { leader, shares_pause: task.shares_pause, is_simultaneous: false }
    }

    /// `None` after a disconnect, which cancels the task.
    async fn report(&mut self, phase: BackupPhase) -> Option<v1::BackupPoint> {
        let leader = self.leader.as_mut().filter(|_| self.shares_pause || phase == BackupPhase::Captured)?;
        let message = v1::ServeVolumeTaskRequest { phase: phase.into(), ..Default::default() };
        leader.outgoing.send(message).await.ok()?;
        loop {
            // The response to an earlier phase may arrive late.
            let response = leader.incoming.recv().await?;
            if response.phase() == phase {
                return response.point;
            }
        }
    }

    /// Waits until the other backups are also ready for the pause.
    pub(super) async fn staged(&mut self) {
        self.report(BackupPhase::Staged).await;
    }

    /// Waits until the writers of the other backups are also frozen, but not beyond the deadline.
    pub(super) async fn frozen(&mut self, deadline: Instant) {
        let point = timeout_at(deadline, self.report(BackupPhase::Frozen)).await.ok().flatten();
        self.is_simultaneous = point.is_some_and(|point| point.simultaneous);
    }

    /// Confirms that the backup may be saved. If the process has exited, its output contains the reason.
    pub(super) async fn captured(mut self, input: &mut VolumeProcessInput) {
        if let Some(point) = self.report(BackupPhase::Captured).await {
            let v1::BackupPoint { id, replicas, deployment, commit, simultaneous: _ } = point;
            input.point(format!("{id}/{replicas}/{deployment}/{commit}/{}", self.is_simultaneous)).await;
        }
        let _ = input.end().await;
    }
}

/// Reads what [`PhaseReporter::captured`] has saved.
pub(super) fn parse(text: &str) -> Option<v1::BackupPoint> {
    let mut parts = text.split('/');
    Some(v1::BackupPoint {
        id: parts.next()?.to_owned(),
        replicas: parts.next()?.parse().ok()?,
        deployment: parts.next()?.parse().ok()?,
        commit: parts.next()?.to_owned(),
        simultaneous: parts.next()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_simultaneous_only_if_the_leader_confirms_that_in_time() {
        for (delay, expected) in [(1, (true, 1)), (60, (false, 2))] {
            let ((outgoing, _sent), (respond, incoming)) = (mpsc::channel(4), mpsc::channel(4));
            let mut link = LeaderLink { outgoing: &outgoing, incoming };
            let task =
                v1::BackUpVolumes { task_id: "t".to_owned(), shares_pause: true, ..Default::default() };
            let (mut reporter, began) = (PhaseReporter::new(&mut link, &task), Instant::now());
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(delay)).await;
                let point = Some(v1::BackupPoint { simultaneous: true, ..Default::default() });
                let phase = BackupPhase::Frozen.into();
                respond.send(v1::ServeVolumeTaskResponse { phase, point, ..Default::default() }).await.is_ok()
            });
            reporter.frozen(began + Duration::from_secs(2)).await;
            assert_eq!((reporter.is_simultaneous, began.elapsed().as_secs()), expected);
        }
    }
}
