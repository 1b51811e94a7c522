//! Tests what counts as a container's write between two updates.

use super::*;

#[test]
fn moves_deletions_and_empty_files_are_writes() {
    let changes: [fn(&Test); 5] = [
        |test| fs::rename(test.path("node/todo/1"), test.path("node/1")).unwrap(),
        |test| fs::hard_link(test.path("node/setup"), test.path("node/copy")).unwrap(),
        |test| test.remove("node/setup"),
        |test| test.write("node/setup", ""),
        |test| test.write("node/installed", ""),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut test = Test::new();
        test.deploy_only("empty= setup=1 todo/1=1");
        test.copy.add_mount_points(&["conf/mounted".into()]).unwrap();
        test.write("node/conf/mounted", "");
        assert!(!test.is_written());
        change(&test);
        assert!(test.is_written(), "change {number}");
    }
}

#[test]
fn an_empty_file_may_be_a_mount_point_of_version_0_4() {
    let mut test = Test::new();
    test.deploy_only("a=1");
    test.write("node/mounted", "");
    assert!(!test.is_written());
}

#[test]
fn emptying_a_single_file_is_a_write() {
    let mut test = Test::new();
    test.remove("project");
    test.write("project", "1");
    test.deploy();
    let mounted = test.copy.bind_source().unwrap().unwrap();
    assert!(!has_written_files(&mounted).unwrap() && !test.is_written());
    fs::write(&mounted, "").unwrap();
    assert!(has_written_files(&mounted).unwrap() && test.is_written());
}

#[test]
fn an_unfinished_update_is_not_a_write() {
    let mut test = Test::with_git();
    test.deploy_only("a=1 b=1");
    test.fill("other", "a=1 c=1");
    let manifest = test.push("other");
    let (update, mut record) = test.copy.begin(&test.store, manifest.as_ref()).unwrap();
    update.run(&mut record).unwrap();
    assert_eq!((test.on_node().as_str(), test.is_written()), ("a=1 c=1", false));
}

#[test]
fn a_version_has_the_time_of_its_last_edit() {
    let mut test = Test::new();
    test.fill("project", "a=1 b=1");
    for (path, seconds) in [("project", 2), ("project/a", 3), ("project/b", 1)] {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        File::open(test.path(path)).unwrap().set_modified(time).unwrap();
    }
    let manifest = test.push("project").unwrap();
    assert_eq!(last_modified(&test.store, &manifest).unwrap(), Some(3));
}
