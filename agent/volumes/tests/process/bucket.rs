//! Tests of repositories in an S3 bucket.

use std::fs;

use skein_volumes_protocol::{Keep, Repository, S3Access, Work};

use super::{Process, Site, contents, fill, s3_server};

#[test]
fn a_bucket_is_as_good_as_a_folder() {
    let site = Site::new();
    fill(&site.path("data"));
    fs::create_dir(site.path("buckets")).unwrap();
    fs::create_dir(site.path("buckets/shop")).unwrap();
    let endpoint = s3_server::start(&site.path("buckets"), "127.0.0.1");
    let repository = |secret: &str| Repository {
        location: "s3://shop/volumes".to_owned(),
        password: "secret".to_owned(),
        s3: Some(S3Access {
            endpoint: endpoint.clone(),
            region: String::new(),
            access_key_id: "id".to_owned(),
            secret_access_key: secret.to_owned(),
        }),
    };
    let run = |work| Process::start(repository("secret"), work).finish().0;
    let first = run(site.back_up()).unwrap().remove(0);
    let second = run(site.back_up()).unwrap().remove(0);
    assert!(second.added_bytes < 10_000, "{second:?}");
    let keep = Keep { last: 1, ..Keep::default() };
    assert_eq!(run(Work::Prune { service: "shop_db".to_owned(), keep }), Ok(vec![second.clone()]));
    let restore = |id: &str| Work::Restore { backup: id.to_owned(), volumes: vec![site.volume("restored")] };
    run(restore(&second.id)).unwrap();
    assert_eq!(contents(&site.path("restored")), contents(&site.path("data")));

    assert!(run(restore(&first.id)).unwrap_err().contains("has no backup"));
    let refused = Process::start(repository("other"), Work::List { service: None, slot: None }).finish().0;
    let reason = refused.unwrap_err();
    assert!(reason.starts_with("repository s3://shop/volumes: the server responded with 403"), "{reason}");
}
