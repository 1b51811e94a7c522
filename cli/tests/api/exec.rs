//! Tests the output and the exit codes of `skein exec` with a fake master.

use super::{fake::serve, skein, world};

#[tokio::test]
async fn exec_separates_output_streams_and_forwards_the_exit_code() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "exec -e A=1 web -- ls -l").await;
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (3, "out\n", "err\n"));
    let call = world.lock().unwrap().calls.pop().unwrap();
    assert_eq!(call.key, r#"["ls", "-l"] {"A": "1"}"#);
}

#[tokio::test]
async fn exec_failures_are_reported_and_never_retried() {
    let world = world();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "exec gone cat").await;
    assert_eq!((ended.code, ended.out.as_str()), (1, "half"));
    assert!(ended.err.starts_with("skein: the connection to the cluster was lost"), "{}", ended.err);
    let ended = skein(&[&a], "exec away cat").await;
    assert_eq!((ended.code, ended.err.as_str()), (1, "skein: away does not run (NOT_RUNNING)\n"));
    assert_eq!(world.lock().unwrap().calls.len(), 2);
    let ended = skein(&[&a], "exec web").await;
    assert_eq!(ended.code, 64, "{}", ended.err);
}
