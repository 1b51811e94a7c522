//! Tests process-level behavior: a closed standard output pipe, and shell completion requests.

use std::{
    io,
    process::{Command, Stdio},
    time::Duration,
};

use super::{add_service, fake::serve, instance, service, world};

/// Runs `skein` with these arguments, which are separated by spaces. Returns exit code, standard output and standard
/// error.
async fn run(line: String, has_reader: bool, variables: &'static [(&str, &str)]) -> (i32, String, String) {
    let process = tokio::task::spawn_blocking(move || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_skein"));
        command.args(line.split_whitespace()).envs(variables.iter().copied()).stdin(Stdio::null());
        if !has_reader {
            let (reader, writer) = io::pipe().expect("a pipe");
            drop(reader);
            command.stdout(writer);
        }
        command.output().expect("a program")
    });
    let ended = tokio::time::timeout(Duration::from_secs(60), process).await;
    let ended = ended.expect("it ends with its reader").expect("no panic");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (ended.status.code().expect("an exit code"), text(&ended.stdout), text(&ended.stderr))
}

#[tokio::test]
async fn commands_exit_silently_when_stdout_closes() {
    let world = world();
    add_service(&world, service("web", 1));
    world.lock().unwrap().instances.push(instance("web", 1, skein_proto::v1::Phase::Ready));
    let a = serve("a", &world).await;
    for line in [
        "",
        "--help",
        "service --help",
        "completions zsh",
        "completions elvish",
        "version",
        "service ls",
        "service ls --watch",
        "service inspect web -o json",
        "events",
        "events -w",
        "logs -f web",
        "exec web cat",
        "exec flood cat",
        "cluster status",
    ] {
        let global = if line.is_empty() { String::new() } else { format!("--master {a} ") };
        let (code, _, said) = run(format!("{global}{line}"), false, &[]).await;
        // The command in the container may write to standard error, which is still open.
        let expected = if line == "exec web cat" { "err\n" } else { "" };
        assert_eq!((code, said.as_str()), (0, expected), "{line}");
    }
}

#[tokio::test]
async fn the_help_starts_with_the_common_commands() {
    for line in ["", "-h", "--help"] {
        let (code, out, _) = run(line.to_owned(), true, &[]).await;
        let first = out.split("\n\n").find(|block| block.contains("ommands:\n")).unwrap_or_default();
        assert!(code == 0 && first.starts_with("Common commands:\n  compose "), "{line}: {out}");
        assert!(out.contains("--master") && out.contains("Exit codes:"), "{line}: {out}");
    }
    let (_, out, _) = run("stack --help".to_owned(), true, &[]).await;
    assert!(out.contains("rollback") && !out.contains("Common commands"), "{out}");
}

#[tokio::test]
async fn shells_complete_names() {
    let world = world();
    for name in ["shop_web", "shop_db", "blog_web"] {
        add_service(&world, service(name, 1));
    }
    let a = serve("a", &world).await;
    // The index of the word under the cursor.
    let variables = &[("SKEIN_COMPLETE", "bash"), ("_CLAP_IFS", " "), ("_CLAP_COMPLETE_INDEX", "5")];
    for (words, candidates) in [
        ("service ps shop_", "shop_db shop_web"),
        ("service scale shop_w", "shop_web="),
        ("stack ps b", "blog"),
        ("service ps --wat", "--watch"),
    ] {
        let (code, out, said) = run(format!("-- skein --master {a} {words}"), true, variables).await;
        assert_eq!((code, out.as_str(), said.as_str()), (0, candidates, ""), "{words}");
    }
    // If the cluster is unreachable, no names are offered and no error message reaches the shell.
    let (code, out, said) =
        run("-- skein --master 127.0.0.1:1 service ps sh".to_owned(), true, variables).await;
    assert_eq!((code, out.as_str(), said.as_str()), (0, "", ""));
}
