//! Conversions of volume backup policies.

use skein_common::service::{BackupKeep, BackupMethod, BackupPolicy, NodeLossRestore};

use super::FieldReader;
use crate::v1::{self, backup_policy::Method};

pub(super) fn backup_policy(reader: &mut FieldReader<'_>, wire: v1::BackupPolicy) -> BackupPolicy {
    incoming!(wire => BackupPolicy { cron, time_zone, volumes, exclude, unfenced, check } with {
        timeout: reader.duration("spec.backup.timeout", wire.timeout),
        keep: wire.keep.map(BackupKeep::from).unwrap_or_default(),
        method: match wire.method {
            None => BackupMethod::Copy,
            Some(Method::Dump(v1::BackupDump { dump, load })) => BackupMethod::Dump { dump, load },
            Some(Method::Hold(program)) => BackupMethod::Hold(program.command),
            Some(Method::Pause(_)) => BackupMethod::Pause,
            Some(Method::Stop(_)) => BackupMethod::Stop,
            Some(Method::Unpaused(_)) => BackupMethod::Unpaused,
        },
        on_node_loss: wire.on_node_loss.map(|wire| node_loss_restore(reader, wire)),
    })
}

fn node_loss_restore(reader: &mut FieldReader<'_>, wire: v1::NodeLossRestore) -> NodeLossRestore {
    let after = reader.duration("spec.backup.on_node_loss.restore_after", wire.restore_after);
    NodeLossRestore {
        after: after.unwrap_or(NodeLossRestore::default().after),
        max_age: reader.duration("spec.backup.on_node_loss.max_age", wire.max_age),
    }
}

mirror!(BackupKeep <=> v1::BackupKeep { last, daily, weekly, monthly });
outgoing!(NodeLossRestore => v1::NodeLossRestore { after as restore_after, max_age });

outgoing! {
    BackupPolicy => v1::BackupPolicy { cron, time_zone, volumes, exclude, timeout, keep, unfenced, check }
    to_wire(policy) {
        method: match policy.method.clone() {
            BackupMethod::Copy => None,
            BackupMethod::Dump { dump, load } => Some(Method::Dump(v1::BackupDump { dump, load })),
            BackupMethod::Hold(command) => Some(Method::Hold(v1::ContainerProgram { command })),
            BackupMethod::Pause => Some(Method::Pause(v1::PauseContainer {})),
            BackupMethod::Stop => Some(Method::Stop(v1::StopInstance {})),
            BackupMethod::Unpaused => Some(Method::Unpaused(v1::CopyUnpaused {})),
        },
        on_node_loss: policy.on_node_loss.map(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::Violations;

    use super::*;

    #[test]
    fn each_backup_method_round_trips() {
        let words = |text: &str| vec![text.to_owned()];
        let mut found = Violations::default();
        let mut back = |wire| backup_policy(&mut FieldReader { found: &mut found }, wire);
        for method in [
            BackupMethod::Copy,
            BackupMethod::Dump { dump: words("a"), load: words("b") },
            BackupMethod::Hold(words("c")),
            BackupMethod::Pause,
            BackupMethod::Stop,
            BackupMethod::Unpaused,
        ] {
            let policy = BackupPolicy {
                method,
                volumes: words("data"),
                exclude: words("*.tmp"),
                ..BackupPolicy::default()
            };
            assert_eq!(back(v1::BackupPolicy::from(&policy)), policy);
        }
        assert_eq!(back(v1::BackupPolicy::default()), BackupPolicy::default());
        let wire =
            v1::BackupPolicy { on_node_loss: Some(v1::NodeLossRestore::default()), ..Default::default() };
        assert_eq!(back(wire).on_node_loss, Some(NodeLossRestore::default()));
        assert_eq!(found, Violations::default());
    }
}
