//! Tests of repositories in an S3 bucket.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    sync::Arc,
    thread,
};

use skein_volumes_protocol::{BackupRetentionRules, RepositoryConfig, RepositoryOperation, S3Access};

use super::{RepositoryFixture, VolumesChildProcess, contents, entries, fill, s3_server};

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
        ..RepositoryConfig::default()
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

fn in_bucket(endpoint: String) -> RepositoryConfig {
    let (access_key_id, secret_access_key) = ("id".to_owned(), "secret".to_owned());
    let s3 = S3Access {
        endpoint,
        region: String::new(),
        access_key_id,
        secret_access_key,
        session_token: String::new(),
    };
    RepositoryConfig {
        location: "s3://repository".to_owned(),
        password: "secret".to_owned(),
        s3: Some(s3),
        ..RepositoryConfig::default()
    }
}

#[test]
fn an_interrupted_creation_is_completed_and_stray_keys_are_ignored() {
    let site = RepositoryFixture::new();
    let repository = in_bucket(s3_server::start(&site.path(""), "127.0.0.1"));
    let run = |work| VolumesChildProcess::start(repository.clone(), work).finish().0.unwrap();
    run(RepositoryOperation::Open);
    // The first node's config arrives only after another node has saved a backup.
    fs::rename(site.repository().join("config"), site.path("delayed")).unwrap();
    let backups = run(site.back_up());
    fs::rename(site.path("delayed"), site.repository().join("config")).unwrap();

    let other = RepositoryFixture::new();
    other.run(RepositoryOperation::Open).unwrap();
    let listed_first = site.repository().join("keys").join("0".repeat(64));
    fs::copy(&entries(&other.repository().join("keys"))[0], listed_first).unwrap();
    assert_eq!(run(RepositoryOperation::List { service: None, slot: None }), backups);
}

#[test]
fn a_private_ca_is_trusted_through_ssl_cert_file() {
    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(signing_key.serialize_der().into());
    let tls =
        rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(vec![cert.der().clone()], key);
    let (tls, listener) = (Arc::new(tls.unwrap()), TcpListener::bind("127.0.0.1:0").unwrap());
    let repository = in_bucket(format!("https://{}", listener.local_addr().unwrap()));
    thread::spawn(move || {
        for socket in listener.incoming() {
            let mut stream = rustls::StreamOwned::new(
                rustls::ServerConnection::new(tls.clone()).unwrap(),
                socket.unwrap(),
            );
            if BufReader::new(&mut stream).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 19\r\n\r\n<ListBucketResult/>")
                    .unwrap();
            }
        }
    });
    let list = |environment: &[_]| {
        let work = RepositoryOperation::List { service: None, slot: None };
        VolumesChildProcess::start_with(repository.clone(), work, environment).finish().0
    };
    let reason = list(&[]).unwrap_err();
    assert!(reason.ends_with("or set SSL_CERT_FILE"), "{reason}");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, cert.pem()).unwrap();
    assert_eq!(list(&[("SSL_CERT_FILE", file.path().to_owned())]), Ok(Vec::new()));
}
