//! Tests deployments from another checkout to a volume whose content came from a server.

use super::*;

fn taken_over(rules_file: &str, rules: &str, files: &str) -> Test {
    let mut test = Test::new();
    test.write(rules_file, rules);
    test.origin = Some("server:/releases/1".to_owned());
    test.deploy_only(files);
    test.origin = None;
    test
}

#[test]
fn only_the_server_changes_an_ignored_mount_that_came_from_it() {
    for rules in ["project", "project/*"] {
        let mut test = taken_over(".gitignore", rules, "a.db=production");
        for _ in 0..2 {
            assert_eq!(test.deploy_only("a.db=developer b=1"), [""]);
            assert_eq!(test.on_node(), "a.db=production");
        }
        test.origin = Some("server:/releases/2".to_owned());
        assert_eq!((test.deploy_only("a.db=edited").len(), test.on_node().as_str()), (0, "a.db=edited"));
        assert_eq!(test.files("removed-files").into_values().collect::<String>(), "production");
    }
}

#[test]
fn ignored_build_output_from_elsewhere_follows_every_checkout() {
    let mut test = Test::new();
    test.write(".gitignore", "project");
    for (origin, files) in [(None, "a=1"), (Some("server"), "a=2"), (None, "a=3")] {
        test.origin = origin.map(str::to_owned);
        assert_eq!((test.deploy_only(files).len(), test.on_node().as_str()), (0, files));
    }
}

#[test]
fn the_first_other_checkout_keeps_what_only_the_server_had() {
    let mut test = taken_over(".gitignore", "vendor", "a=1 old/a=1 up/a=1 vendor/a=1");
    assert_eq!(test.deploy_only("a=2 old/a=1 vendor/a=2"), ["up", "vendor"]);
    assert_eq!(test.files("removed-files").into_values().collect::<String>(), "1");
    assert_eq!(test.on_node(), "a=2 old/a=1 up/a=1 vendor/a=1");
}

#[test]
fn files_that_only_the_servers_repository_excludes_stay() {
    let mut test = taken_over(".git/info/exclude", "*.jpg", "a=1 b.jpg=1");
    test.remove(".git/info");
    assert_eq!((test.deploy_only("a=2").len(), test.on_node().as_str()), (0, "a=2 b.jpg=1"));
}

#[test]
fn another_computer_keeps_the_servers_database_and_untracked_files() {
    let mut test = taken_over(".gitignore", "app.db*", "a=1 app.db=production img/logo=1 img/upload=1");
    assert_eq!(test.deploy_only("a=2 img/logo=1"), ["img/upload"]);
    assert_eq!(test.deploy_only("a=3 app.db=developer app.db-wal=1 img/logo=1"), ["app.db", "app.db-wal"]);
    assert_eq!(test.on_node(), "a=3 app.db=production img/logo=1 img/upload=1");
}

#[test]
fn a_replaced_file_of_the_server_does_not_expire() {
    let mut test = taken_over(".gitignore", "other", "a=1 key=production");
    for files in ["a=1", "a=1 key=developer", "a=1 key=other"] {
        test.deploy_only(files);
    }
    expire_removed_files(&test.path("node"), now() + KEPT_FOR * 2).unwrap();
    assert_eq!(test.files("removed-files").into_values().collect::<String>(), "production");
}

#[test]
fn only_the_server_changes_its_ignored_files() {
    let mut test = taken_over(".gitignore", ".env\nup\ndist", ".env=production a=1 dist/a=1 up/a=production");
    assert_eq!(test.deploy_only(".env=developer a=2 dist/a=2 up/a=developer"), [".env", "dist", "up"]);
    assert_eq!(test.on_node(), ".env=production a=2 dist/a=1 up/a=production");
    test.origin = Some("server:/releases/1".to_owned());
    test.deploy_only(".env=edited a=2 dist/a=2 up/a=production");
    assert_eq!(test.read("node/.env").unwrap(), "edited");
}

#[test]
fn a_withheld_setting_binds_its_replica() {
    let mut test = taken_over(".gitignore", ".env", ".env=production");
    test.deploy_only(".env=developer");
    assert!(test.is_written());
}

#[test]
fn untracked_data_survives_deployments_from_the_server() {
    for (origin, name) in [("server:/releases/2", "upload"), ("server:/releases/1", "app.db")] {
        let mut test = taken_over(".gitignore", "other", &format!("a=1 {name}=production"));
        test.origin = Some(origin.to_owned());
        assert_eq!(test.deploy_only("a=2"), [name]);
        assert_eq!(test.on_node(), format!("a=2 {name}=production"));
    }
}

#[test]
fn a_new_database_does_not_get_the_old_journal() {
    let (old, server) = ("a.db=\0old a.db-shm=\0old a.db-wal=\0log", Some("server:/releases/1"));
    for (rules, origin) in [("other", server), ("a.db*", server), ("other", None)] {
        let mut test = taken_over(".gitignore", rules, old);
        test.origin = origin.map(str::to_owned);
        for _ in 0..2 {
            assert_eq!(test.deploy_only("a.db=\0new a.db-shm=\0new b=2"), ["a.db", "a.db-shm", "a.db-wal"]);
            assert_eq!(test.on_node(), format!("{old} b=2"));
        }
        let new = "a.db=\0new a.db-shm= a.db-wal= b=2";
        assert_eq!((test.deploy_only(new).len(), test.on_node().as_str()), (0, new));
    }
}

#[test]
fn replacing_a_file_removes_none_with_a_similar_name() {
    let mut test = Test::new();
    test.deploy_only("app=\0old app.bak=\0older app.log=1 notes=1 notes-old=1 notes.zip=\0zip");
    assert_eq!(test.deploy_only("app=\0new notes=2"), ["app.bak", "app.log", "notes-old", "notes.zip"]);
    assert_eq!(test.on_node(), "app=\0new app.bak=\0older app.log=1 notes=2 notes-old=1 notes.zip=\0zip");
}
