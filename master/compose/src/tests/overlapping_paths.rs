//! Tests what the reader finds out about project paths that would not be shared as with Docker Compose.

use super::compose_dialect::project;

#[test]
fn a_path_is_a_separate_copy_if_a_service_writes_to_it_through_a_directory() {
    for (writer, inner, expected) in [
        ("volumes: ['./data:/d']", "./data/media:/m:ro", Some("./data")),
        ("volumes: ['./data:/d'], profiles: [tools]", "./data/media:/m:ro", Some("./data")),
        ("volumes: ['.:/app']", "./app.conf:/c", Some("./")),
        ("volumes: ['./data:/d']", "./data/media:/m", None),
        ("volumes: ['./data:/d']", "./data:/m:ro", None),
        ("volumes: ['./data:/d:ro']", "./data/media:/m:ro", None),
        ("volumes: ['./data:/d', './data/media:/d/media:ro']", "./data/media:/m:ro", None),
    ] {
        let stack = project(&format!(
            "services: {{ a: {{ <<: *a, {writer} }}, b: {{ <<: *a, volumes: ['{inner}'] }} }}"
        ));
        let found = stack.paths.iter().find_map(|path| path.copied_from.as_deref());
        assert_eq!(found, expected, "{writer} {inner}");
    }
}

#[test]
fn a_deployed_service_has_a_copy_of_the_directories_inside_its_mounts() {
    let stack = project("services: { new: { <<: *a, volumes: ['./data/up:/up'] } }");
    for (mount, expected) in
        [("./data/up:/a:ro", true), ("./data:/a", true), (".:/a", true), ("./other:/a", false)]
    {
        let deployed = project(&format!("services: {{ old: {{ <<: *a, volumes: ['{mount}'] }} }}"));
        assert_eq!(stack.paths[0].has_copy_in(&deployed.services[0].spec), expected, "{mount}");
    }
}

#[test]
fn an_absolute_path_inside_the_project_is_marked() {
    let stack = project(
        "services: { a: { <<: *a, volumes: ['./a:/a', '/srv/shop/b:/b', { type: bind, source: /srv/shop/site, target: /c }] } }",
    );
    assert_eq!(stack.paths.iter().map(|path| path.is_absolute).collect::<Vec<_>>(), [false, true, true]);
}
