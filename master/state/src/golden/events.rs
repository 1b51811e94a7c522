//! Tests the stored form of event reasons.

use skein_common::event::EventReason;

/// The reasons that version 0.6 stores. They are text, so that renaming a variant does not rename them too.
const RELEASED: &str = "
    AlertFiring AlertResolved AlertsConfigured BackupHoldersChanged BackupLocationChanged
    BackupsDeletedEarly CertificateFailed CertificateIssued CertificateRequested ClusterConfigured
    ClusterFormed ClusterKeyReplaced ClusterTimeReset ConfigCreated ConfigDeleted DataLeftBehind
    DeploymentFailed DeploymentStarted DeploymentSucceeded DeploymentSuperseded ImagePullFailed
    InstanceCompleted InstanceFailed InstanceLost InstanceNotReady InstanceReady InstanceRejected
    InstanceReplaced InstanceRestarted InstanceReturned InstanceWarning JobCompleted JobFailed
    MaintenanceStalled MasterStateReplaced MastersLocked MemoryLimitRaised MetricsBroken MetricsRestored
    NetworkCreated NetworkDeleted NetworkModeChanged NodeActivated NodeAdmitted NodeDown NodeDrained
    NodeJoined NodeLabelled NodeLeaving NodeLossRestore NodeLossRestoreFailed NodeOverloaded NodePaused
    NodeReady NodeRebooted NodeRebooting NodeRelieved NodeRemoved NodeRestored NodeRolledBack
    NodeShuttingDown NodeUnknown NodeWithdrawn OwnerReleased OwnerSet PoolBlocked PoolChanged PoolCreated
    PoolDeleted PoolGrows PoolKeeps PoolNodeGone PoolNodeLost PoolProviderFailed PoolProviderRecovered
    PoolScaled PoolShrinks RebalanceComplete RebalanceStopped RebootSkipped RebootStarted RecoveryFinished
    RolloutAwaitsPromotion RolloutCompleted RolloutFailing RolloutPaused RolloutPromoted RolloutResumed
    RolloutRolledBack RunFailed RunMissed RunRecovered RunReplaced RunSkipped RunStarted ScalingStalled
    ScheduleResumed ScheduleSuspended SecretDeleted SecretSet ServiceCreated ServiceDeleted ServiceDeleting
    ServiceScaled ServiceStackChanged ServiceStarted ServiceStopping ServiceUpdated SilenceCreated
    SilenceExpired StackRolledBack TlsRequired TokenCreated TokenRevoked TrafficMoved UpgradeCompleted
    UserDeleted UserLoggedIn UserSet VolumeBackupFailed VolumeFilesSkipped VolumeRecreated
    VolumeRestoreFailed VolumeTaskFailed VolumesMoved VolumesRestored
";

#[test]
fn released_event_reasons_keep_their_names() {
    for name in RELEASED.split_whitespace() {
        let stored = skein_msgpack::to_vec(&name).expect("encodes");
        let reason = skein_msgpack::from_slice::<EventReason>(&stored).expect("loads");
        assert!(!matches!(reason, EventReason::Other(_)), "{name} was renamed or removed");
        assert_eq!(skein_msgpack::to_vec(&reason).expect("encodes"), stored, "{name}");
    }
}

#[test]
fn known_and_unknown_event_reasons_are_stored_as_plain_strings() {
    for (name, reason) in [
        ("NodeDown", EventReason::NodeDown),
        ("FromAnotherVersion", EventReason::Other("FromAnotherVersion".into())),
    ] {
        let stored = skein_msgpack::to_vec(&name).expect("encodes");
        assert_eq!(skein_msgpack::from_slice::<EventReason>(&stored).expect("loads"), reason);
        assert_eq!(skein_msgpack::to_vec(&reason).expect("encodes"), stored);
        assert_eq!(reason.to_string(), name);
    }
}
