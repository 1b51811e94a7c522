//! Finds the places that a new Compose key needs and that the compiler does not point to. See `CONTRIBUTING.md`.
//!
//! Each place must mention each key or field, unless the name is listed here as an exception. Whether the place handles
//! it correctly is for the tests of that place.

use skein_sources::{SourceFile, sources};

use super::check;

const KEYS: &str = "master/compose/src/keys.rs";

/// Returns the product's code in the files whose path starts with `prefix`.
fn code(files: &[SourceFile], prefix: &str) -> String {
    let is_wanted = |path: &str| path.starts_with(prefix) && !path.contains("tests") && path != KEYS;
    files.iter().filter(|file| is_wanted(&file.path)).map(SourceFile::without_tests).collect()
}

fn text<'a>(files: &'a [SourceFile], path: &str) -> &'a str {
    &files.iter().find(|file| file.path == path).expect("the file exists").text
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).and_then(|(_, rest)| rest.split_once(end)).expect("the definition exists").0
}

/// Returns whether `prefix` and `name` occur together, and not as the start of a longer name.
fn mentions(code: &str, prefix: &str, name: &str) -> bool {
    let mut rests =
        code.split(&format!("{prefix}{name}")).skip(1).map(str::to_owned).collect::<Vec<_>>().into_iter();
    rests.any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
}

/// `places` holds a path prefix, what to do there, and the names that need nothing there.
fn missing(files: &[SourceFile], prefix: &str, names: &[&str], places: &[(&str, &str, &str)]) -> Vec<String> {
    assert!(names.len() > 20, "the names are found: {names:?}");
    let mut missing = Vec::new();
    for (path, task, exceptions) in places {
        let code = code(files, path);
        for name in names {
            if !mentions(&code, prefix, name) && !exceptions.split(' ').any(|exception| exception == *name) {
                missing.push(format!("{name}: {task} in {path}*"));
            }
        }
    }
    missing
}

#[rustfmt::skip]
const PLACES_OF_KEYS: [(&str, &str, &str); 3] = [
    ("master/compose/src/", "parse it", ""),
    ("master/compose/src/stack/print", "declare it as a number or boolean",
        // Strings, or collections of strings.
        "devices endpoint_mode expose extends extra_hosts ipc labels logging mem_limit mem_reservation network_mode \
         pid profiles pull_policy security_opt shm_size stop_grace_period x-skein container_name cpuset \
         gpus label_file links memswap_limit platform runtime volumes_from"),
    ("cli/src/swarm", "import it from Swarm",
        // Swarm does not store these.
        "devices extends ipc mem_limit mem_reservation pid pre_start privileged profiles scale shm_size \
         build depends_on env_file expose pids_limit pull_policy restart network_mode x-skein \
         container_name cpu_period cpu_quota cpu_shares cpuset gpus links mem_swappiness memswap_limit platform \
         attach develop label_file post_start pre_stop runtime volumes_from"),
];

#[rustfmt::skip]
const PLACES_OF_FIELDS: [(&str, &str, &str); 2] = [
    ("common/src/service/validate", "validate it",
        // Any value is valid, or Docker validates it.
        "removed_environment user stop_signal stop_grace init read_only tty stdin_open cap_add cap_drop \
         groups dns_search dns_options sysctls pull no_new_privileges"),
    ("agent/src/runtime/docker", "pass it to Docker",
        // The agent implements these itself.
        "probes configs pull"),
];

#[test]
fn every_compose_key_is_handled_everywhere() {
    let files = sources();
    let tables =
        ["SERVICE", "DEPLOY"].map(|table| between(text(&files, KEYS), &format!("const {table}:"), "];"));
    let rows = tables.iter().flat_map(|table| table.split("(\""));
    let keys: Vec<_> = rows.filter_map(|row| Some(row.split_once("\", Read)")?.0)).collect();
    let spec = between(text(&files, "common/src/service.rs"), "pub struct ContainerSpec", "\n}");
    let fields: Vec<_> =
        spec.lines().filter_map(|line| Some(line.strip_prefix("    pub ")?.split_once(':')?.0)).collect();
    check(
        "handle the key, or list it as an exception in tests/tests/integration/tidy/compose_keys.rs",
        [missing(&files, "\"", &keys, &PLACES_OF_KEYS), missing(&files, ".", &fields, &PLACES_OF_FIELDS)]
            .concat(),
    );
}

#[test]
fn a_longer_name_is_not_a_mention() {
    assert!(mentions("spec.dns_search, spec.dns)", ".", "dns"));
    assert!(!mentions("spec.dns_search, dns", ".", "dns"));
}
