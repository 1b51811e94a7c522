//! Checks that the modules of a directory have no import cycles, so that each can be read after the modules that it
//! uses. A module may use its parent, unless that is the root file.
//!
//! Tests, and modules that only tests use, do not count.
//! See `tidy.rs` for dependencies between crates.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use skein_sources::{SourceFile, sources};

use super::check;

/// Stands for the items that the root file of a crate defines itself: `lib.rs`, or `main.rs` if there is no library.
const ROOT: &str = "the root file";

/// The modules that each module uses, with a file that shows the use.
type ImportGraph = BTreeMap<String, BTreeMap<String, String>>;

#[test]
fn modules_have_no_import_cycles() {
    let files = sources();
    let mut breaches = Vec::new();
    let crates: Vec<_> = files.iter().filter_map(|file| file.path.strip_suffix("/Cargo.toml")).collect();
    assert!(crates.contains(&"master/planner"), "the crates are found: {crates:?}");
    for name in crates {
        let found = CrateModules::read(name, &files);
        let declares_files = found.root.lines().any(|line| line.contains("mod ") && line.ends_with(';'));
        assert_eq!(!found.files.is_empty(), declares_files, "the modules of {name} are found");
        let uses = found.uses();
        breaches.extend(cycles(&uses).into_iter().map(|cycle| format!("{name}: {cycle}")));
    }
    check("move what both sides need into a module below both", breaches);
}

struct CrateModules<'a> {
    /// The top-level modules, without those that only tests have.
    modules: BTreeSet<&'a str>,
    /// Each name that a module imports, and the path that it stands for.
    aliases: BTreeMap<Vec<String>, Vec<String>>,
    root: &'a str,
    /// The module path and the text of each file.
    files: Vec<(Vec<&'a str>, &'a SourceFile)>,
}

impl<'a> CrateModules<'a> {
    fn read(name: &str, files: &'a [SourceFile]) -> Self {
        let folder = format!("{name}/src/");
        let inside = files.iter().filter_map(|file| Some((file.path.strip_prefix(&folder)?, file)));
        let sources: Vec<_> =
            inside.filter_map(|(path, file)| Some((path.strip_suffix(".rs")?, file))).collect();
        let named = |name: &str| sources.iter().find(|(path, _)| *path == name);
        let (_, root) = named("lib").or_else(|| named("main")).expect("a library or a program");
        let mut modules = BTreeSet::new();
        let mut attribute = "";
        for line in root.text.lines() {
            let declared = line.split_once("mod ");
            let declared =
                declared.and_then(|(_, rest)| rest.strip_suffix(';').or_else(|| rest.strip_suffix(" {")));
            let is_of_tests = attribute.starts_with("#[cfg(") && attribute.contains("test");
            modules.extend(declared.filter(|_| !is_of_tests && !line.starts_with("//")));
            attribute = line;
        }
        let files = sources.iter().map(|(path, file)| (path.split('/').collect::<Vec<_>>(), *file));
        let is_code = |path: &[&str]| {
            path.first().is_some_and(|first| modules.contains(first))
                && !path.iter().any(|part| *part == "tests" || part.ends_with("_tests"))
        };
        let files: Vec<_> = files.filter(|(path, _)| is_code(path)).collect();
        let mut found = Self { modules, aliases: BTreeMap::new(), root: &root.text, files: files.clone() };
        for (module, file) in files.into_iter().chain([(Vec::new(), *root)]) {
            for path in imports(if module.is_empty() { &file.text } else { file.without_tests() }) {
                let owned = module.iter().map(|part| (*part).to_owned());
                let alias: Vec<_> = owned.clone().chain(path.last().cloned()).collect();
                let target = absolute(&module, &path).unwrap_or_else(|| owned.chain(path).collect());
                if !found.is_module(&alias) {
                    found.aliases.insert(alias, target);
                }
            }
        }
        found
    }

    fn is_module(&self, path: &[String]) -> bool {
        matches!(path, [name] if self.modules.contains(name.as_str()))
            || self.files.iter().any(|(module, _)| module == path)
    }

    /// Returns the two sibling modules between which an import of `path` in `module` goes.
    fn edge(&self, module: &[&str], path: &[String]) -> Option<(String, String)> {
        let shared = |path: &[String]| module.iter().zip(path).take_while(|(a, b)| *a == b).count();
        let path = self.aliases.get(path.get(..=shared(path))?).map_or(path, Vec::as_slice);
        let (from, to) = (module.get(..=shared(path))?.join("/"), path.get(..=shared(path))?);
        if self.is_module(to) {
            Some((from, to.join("/")))
        } else {
            (to.len() == 1).then(|| (from, ROOT.to_owned()))
        }
    }

    fn uses(&self) -> ImportGraph {
        let mut uses = ImportGraph::new();
        let mut add = |from: &str, to: &str, file: &str| {
            if from != to {
                uses.entry(from.to_owned()).or_default().entry(to.to_owned()).or_insert(file.to_owned());
            }
        };
        for (module, file) in &self.files {
            for path in imports(file.without_tests()) {
                if let Some((from, to)) = absolute(module, &path).and_then(|path| self.edge(module, &path)) {
                    add(&from, &to, &file.path);
                }
            }
        }
        // A re-export does not count as a use.
        let own = code(self.root);
        let own =
            own.split_inclusive(';').filter(|statement| !statement.trim_start().starts_with("pub use "));
        let own: String = own.collect();
        for path in imports(&own) {
            let first = path.iter().find(|part| *part != "self" && *part != "crate");
            if let Some(to) = first.and_then(|first| self.modules.get(first.as_str())) {
                add(ROOT, to, ROOT);
            }
        }
        uses
    }
}

/// Resolves `super::a` in `b/c` to `b::a`. Returns `None` for a path into another crate.
fn absolute(module: &[&str], path: &[String]) -> Option<Vec<String>> {
    let mut base: Vec<String> = module.iter().map(|part| (*part).to_owned()).collect();
    match path.first()?.as_str() {
        "crate" => base.clear(),
        "self" | "super" => {}
        _ => return None,
    }
    let mut rest = path;
    while let Some((first, behind)) = rest.split_first() {
        match first.as_str() {
            "super" => _ = base.pop(),
            "self" | "crate" => {}
            _ => break,
        }
        rest = behind;
    }
    base.extend(rest.iter().cloned());
    Some(base)
}

/// Returns the text without comments.
fn code(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns every path after `use`, and every other path that starts with `crate` or `super`.
fn imports(text: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for statement in code(text).split(';') {
        let lines = statement.match_indices("use ");
        let begin = lines.map(|(at, _)| at).find(|at| {
            let line = statement[..*at].rsplit('\n').next().unwrap_or_default().trim();
            line.is_empty() || line.starts_with("pub")
        });
        if let Some(begin) = begin {
            flatten(&[], &statement[begin + "use ".len()..], &mut found);
        }
        let other = &statement[..begin.unwrap_or(statement.len())];
        for start in ["crate::", "super::"] {
            for (at, _) in other.match_indices(start) {
                if !other[..at].ends_with(|c: char| c.is_alphanumeric() || "_:$".contains(c)) {
                    let end = other[at..].find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
                    found.push(parts(&other[at..end.map_or(other.len(), |end| at + end)]));
                }
            }
        }
    }
    found
}

fn parts(path: &str) -> Vec<String> {
    path.split("::").map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

/// Expands `a::{b, c::{d, e}}` to `a::b`, `a::c::d`, `a::c::e`.
fn flatten(prefix: &[String], tree: &str, found: &mut Vec<Vec<String>>) {
    let (mut depth, mut start) = (0, 0);
    let mut branches = Vec::new();
    for (at, letter) in tree.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                branches.push(&tree[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    branches.push(&tree[start..]);
    for branch in branches.into_iter().filter(|branch| !branch.trim().is_empty()) {
        let (path, below) = branch.split_once('{').map_or((branch, None), |(path, rest)| (path, Some(rest)));
        let path = path.split(" as ").next().unwrap_or(path);
        let path: Vec<String> = prefix.iter().cloned().chain(parts(path)).collect();
        match below.and_then(|rest| rest.rsplit_once('}')) {
            Some((inner, _)) => flatten(&path, inner, found),
            None => found.push(path),
        }
    }
}

/// Returns the shortest cycle through each module, each cycle once.
fn cycles(uses: &ImportGraph) -> BTreeSet<String> {
    let mut found = BTreeMap::new();
    for start in uses.keys() {
        let mut ways = VecDeque::from([vec![start]]);
        let mut seen = BTreeSet::new();
        while let Some(way) = ways.pop_front() {
            let Some(next) = way.last().and_then(|last| uses.get(*last)) else { continue };
            if next.contains_key(start) {
                let members: BTreeSet<_> = way.iter().copied().collect();
                found.entry(members).or_insert_with(|| shown(uses, &way));
                break;
            }
            for module in next.keys().filter(|module| seen.insert(*module)) {
                ways.push_back(way.iter().copied().chain([module]).collect());
            }
        }
    }
    found.into_values().collect()
}

fn shown(uses: &ImportGraph, way: &[&String]) -> String {
    let steps = way.iter().zip(way.iter().cycle().skip(1));
    let steps = steps.map(|(from, to)| format!("{from} uses {to} ({})", uses[*from][*to]));
    steps.collect::<Vec<_>>().join(", ")
}

#[test]
fn an_import_cycle_is_reported_with_its_files() {
    let file = |path: &str, text: &str| SourceFile { path: format!("x/src/{path}"), text: text.to_owned() };
    let root = "mod a;\nmod b;\nmod c;\n#[cfg(test)]\nmod testing;\n\npub use b::{B, other::Thing};\n";
    let mut files = vec![
        file("lib.rs", root),
        file("a.rs", "use crate::{c::C,\n    Thing as Other};\n"),
        file("b/inner.rs", "// use crate::a::A;\nfn f() { super::super::c::g() }\n"),
        file("c.rs", "use std::fmt;\n\n#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}\n"),
        file("testing.rs", "use crate::a::A;\n"),
    ];
    let found =
        |files: &[SourceFile]| cycles(&CrateModules::read("x", files).uses()).into_iter().collect::<Vec<_>>();
    assert_eq!(found(&files), Vec::<String>::new());
    files.push(file("b.rs", "use self::one::One;\n"));
    files.push(file("b/one.rs", "use super::two::Two;\n"));
    files.push(file("b/two.rs", "use super::One;\n"));
    assert_eq!(found(&files), ["b/one uses b/two (x/src/b/one.rs), b/two uses b/one (x/src/b/two.rs)"]);
    files.pop();
    files.push(file("c/deep.rs", "fn f() -> crate::a::A {}\n"));
    let wider = "b uses c (x/src/b/inner.rs), c uses a (x/src/c/deep.rs), a uses b (x/src/a.rs)";
    assert_eq!(found(&files), ["a uses c (x/src/a.rs), c uses a (x/src/c/deep.rs)", wider]);
}
