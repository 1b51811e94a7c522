//! Tests of repositories in an S3 bucket.

use std::fs;

use skein_volumes_protocol::{BackupRetentionRules, RepositoryConfig, RepositoryOperation, S3Access};

use super::{RepositoryFixture, VolumesChildProcess, contents, fill, s3_server};

#[test]
fn s3_repository_supports_backup_prune_and_restore() {
    let site = RepositoryFixture::new();
    fill(&site.path("data"));
    fs::create_dir(site.path("buckets")).unwrap();
    fs::create_dir(site.path("buckets/shop")).unwrap();
    let endpoint = s3_server::start(&site.path("buckets"), "127.0.0.1");
    let repository = |secret: &str| RepositoryConfig {
        location: "s3://shop/volumes".to_owned(),
        password: "secret".to_owned(),
        s3: Some(S3Access {
            endpoint: endpoint.clone(),
            region: String::new(),
            access_key_id: "id".to_owned(),
            secret_access_key: secret.to_owned(),
            session_token: String::new(),
        }),
    };
    let run = |work| VolumesChildProcess::start(repository("secret"), work).finish().0;
    let first = run(site.back_up()).unwrap().remove(0);
    let second = run(site.back_up()).unwrap().remove(0);
    assert!(second.added_bytes < 10_000, "{second:?}");
    let keep = BackupRetentionRules { last: 1, ..BackupRetentionRules::default() };
    assert_eq!(
        run(RepositoryOperation::Prune {
            service: "shop_db".to_owned(),
            keep,
            scope: Default::default(),
            protected: Vec::new()
        }),
        Ok(vec![second.clone()])
    );
    let restore = |id: &str| RepositoryOperation::Restore {
        backup: id.to_owned(),
        volumes: vec![site.volume("restored")],
        options: Default::default(),
    };
    run(restore(&second.id)).unwrap();
    assert_eq!(contents(&site.path("restored")), contents(&site.path("data")));

    assert!(run(restore(&first.id)).unwrap_err().contains("has no backup"));
    let refused = VolumesChildProcess::start(
        repository("other"),
        RepositoryOperation::List { service: None, slot: None },
    )
    .finish()
    .0;
    let reason = refused.unwrap_err();
    assert!(reason.starts_with("repository s3://shop/volumes: the server responded with 403"), "{reason}");
}
