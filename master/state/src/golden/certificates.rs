//! Automatic certificates.

use std::sync::Arc;

use skein_common::{ConfigId, Revision, cluster::ClusterConfig};

use super::golden;
use crate::{
    Command, CommandKind,
    certificates::{
        AcmeAccount, AcmeCertificate, CertificateCommand, FailureKind, HostChange, OpenOrder, OrderFailure,
        SealedKey,
    },
    command::Actor,
    testing::EPOCH,
};

fn commands() -> Vec<Command> {
    let key = || SealedKey { id: ConfigId::from_random(1), sealed: b"sealed".to_vec().into() };
    let (host, url) = (|| "shop.example".to_owned(), || "https://ca.example/1".to_owned());
    let failures =
        [FailureKind::Unavailable, FailureKind::RateLimited, FailureKind::Validation, FailureKind::Rejected]
            .map(|kind| OrderFailure {
                kind,
                message: "why".to_owned(),
                count: 2,
                retry_at: EPOCH,
                was_reachable: true,
            });
    let changes = [
        HostChange::Ordered(OpenOrder { url: url(), key: key() }),
        HostChange::Issued(AcmeCertificate {
            bundle: key(),
            directory: url(),
            expires_at: EPOCH,
            renew_at: EPOCH,
        }),
        HostChange::RenewAt(EPOCH),
        HostChange::InUse(false),
        HostChange::Forget,
    ];
    let updates = changes.into_iter().chain(failures.map(HostChange::Failed)).map(|change| {
        CertificateCommand::Update {
            host: host(),
            version: Revision(3),
            change: Arc::new(change),
            cluster_key: None,
        }
    });
    let account = Arc::new(AcmeAccount { key: key(), thumbprint: "thumb".to_owned() });
    let others = [
        CertificateCommand::CreateAccount { account, cluster_key: None },
        CertificateCommand::Renew { host: host() },
    ];
    let (mut acme, mut console) = (ClusterConfig::default(), ClusterConfig::default());
    (acme.acme.directory, console.console.host) = (Some(url()), Some(host()));
    let settings = [acme, console]
        .map(|config| CommandKind::ConfigureCluster { expected: None, config: Arc::new(config) });
    let kinds = updates.chain(others).map(CommandKind::Certificate).chain(settings);
    kinds.map(|kind| Command::by(Actor::User, kind)).collect()
}

#[test]
fn commands_load() {
    let bytes = golden("certificate_commands", 1, &skein_msgpack::to_vec(&commands()).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands());
}
