//! Tests that only the selected services can block a command, and that their specs do not depend on the selection.

use super::*;
use crate::project::ProjectOptions;

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let text: &[u8] = match path.to_str() {
        Some("/srv/shop/app.env") => b"TOKEN=tulip\n",
        Some("/srv/shop/bad.env") => b"A B=1\n",
        Some("/srv/shop/lib.yaml") => {
            b"{ services: { lib: { image: a, secrets: [token] } }, secrets: { token: { environment: TOKEN } } }"
        }
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    Ok(text.to_vec())
}

fn read(text: &str, options: &ProjectOptions) -> Result<Stack, String> {
    let files = &[ComposeSource { name: "compose.yaml".to_owned(), text: text.to_owned() }];
    let (directory, environment) = (Path::new("/srv/shop"), &environment());
    let input = ComposeInput { files, folder: directory, stack: None, environment, read_file: &read_file };
    project::read(&input, options).map_err(|found| lines(&found))
}

fn named(keys: &[&str]) -> ProjectOptions {
    ProjectOptions {
        services: keys.iter().map(|key| (*key).to_owned()).collect(),
        ..ProjectOptions::default()
    }
}

#[test]
fn only_selected_services_and_their_dependencies_need_their_inputs() {
    for (setting, error) in [
        ("env_file: none.env", "failed to read"),
        ("env_file: bad.env", "bad.env:1"),
        ("label_file: none.env", "failed to read"),
        ("secrets: [s]", "NONE is not set"),
        ("secrets: [empty]", "cannot be empty"),
        ("configs: [c]", "failed to read"),
        ("volumes: [{ type: bind, source: ./none, target: /a }]", "does not exist"),
    ] {
        let text = format!(
            "secrets: {{ s: {{ environment: NONE }}, empty: {{ environment: EMPTY }} }}
configs: {{ c: {{ file: none }} }}
services: {{ db: {{ image: a }}, web: {{ image: a, links: [mail] }}, mail: {{ image: a, {setting} }} }}"
        );
        assert_eq!(read(&text, &named(&["db"])).unwrap().warnings, [], "{setting}");
        read(&text, &ProjectOptions { skips_dependencies: true, ..named(&["web"]) }).unwrap();
        for keys in [&[][..], &["mail"], &["web"]] {
            let found = read(&text, &named(keys)).unwrap_err();
            assert!(
                found.contains(error) && found.lines().filter(|line| !line.contains("warning")).count() == 1,
                "{setting}: {found}"
            );
        }
    }
}

#[test]
fn an_unselected_service_still_shapes_the_selected_ones() {
    let text = "services:
  db: { image: a, volumes: [/v, './data:/data:ro'] }
  tool:
    image: a
    env_file: FILE
    links: ['db:mysql']
    volumes_from: [db]
    volumes: ['./data:/out']
    depends_on: { db: { condition: service_completed_successfully } }
  off: { image: a, profiles: [off], links: ['db:old'] }";
    let whole = read(&text.replace("FILE", "app.env"), &named(&[])).unwrap();
    let selected = read(&text.replace("FILE", "none.env"), &named(&["db"])).unwrap();
    assert!(whole.services[0].spec.mode.is_job());
    assert_eq!(selected.services[0].spec, whole.services[0].spec);
}

#[test]
fn an_unreadable_secret_that_nothing_uses_is_neither_pruned_nor_stored() {
    let text = "{ secrets: { s: { environment: NONE, name: own } }, services: { db: { image: a } } }";
    let stack = read(text, &named(&[])).unwrap();
    assert!(lines(&stack.warnings).contains("no service uses it: the variable NONE is not set"));
    assert!(stack.kept_names().contains(&"own".to_owned()));
    assert!(!stack.export().contains("NONE"));
}

#[test]
fn services_with_the_same_container_name_can_run_one_at_a_time() {
    let text = "services: { a: { image: a, container_name: app }, b: { image: a, container_name: app } }";
    for (position, key) in ["a", "b"].into_iter().enumerate() {
        assert_eq!(read(text, &named(&[key])).unwrap().services[position].spec.aliases, ["app"]);
    }
    for keys in [&[][..], &["a", "b"]] {
        assert!(read(text, &named(keys)).unwrap_err().contains("b.container_name: app is also a name of a"));
    }
}

#[test]
fn a_command_that_deploys_nothing_needs_no_env_file() {
    let options = ProjectOptions { allows_unset_content: true, ..named(&[]) };
    read("services: { a: { image: a, env_file: none.env } }", &options).unwrap();
}

#[test]
fn an_included_secret_reads_the_variables_of_its_project() {
    let stack = read("include: [{ path: lib.yaml, env_file: app.env }]", &named(&[])).unwrap();
    assert_eq!(stack.secrets[0].spec.content[..], *b"tulip");
    assert!(!stack.document().to_string().contains("tulip"));
}

#[test]
fn a_file_without_services_loads_only_on_request() {
    let text = "volumes: { data: }";
    assert!(read(text, &named(&[])).unwrap_err().contains("no services"));
    let stack = read(text, &ProjectOptions { allows_no_services: true, ..named(&[]) }).unwrap();
    assert_eq!(stack.volumes, ["shop_data"]);
}
