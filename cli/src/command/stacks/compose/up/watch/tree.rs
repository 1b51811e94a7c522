//! Lists the files that a watch rule selects. Comparing lists works on every file system, and cannot lose events.
//!
//! Invariant: a file counts as deleted only if the watched path exists and its directory could be read.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use globset::{GlobBuilder, GlobMatcher};
use skein_compose::{ImageBuild, WatchRule, input::paths::normalize};
use walkdir::WalkDir;

use crate::failure::{Failure, Result};

/// What Docker Compose always ignores: Git's files, and the temporary files of editors.
const TEMPORARY: &str = "**/{.git,.idea,*___jb_???___,.#*,#*#,4913,*~,.*.sw[pxon],.*.kate-swp}";

pub type FileListing = BTreeMap<PathBuf, FileVersion>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileVersion {
    Directory,
    File { size: u64, changed_at: (i64, i64) },
}

/// A line of `.dockerignore`.
struct PathPattern {
    glob: GlobMatcher,
    /// For `!PATTERN`, its path up to the first wildcard.
    exception: Option<PathBuf>,
}

fn compile(base: &Path, lines: &[impl AsRef<str>]) -> Result<Vec<PathPattern>> {
    let lines = lines.iter().map(|line| line.as_ref().trim());
    let escaped = PathBuf::from(globset::escape(&base.to_string_lossy()));
    let compile = |line: &str| {
        let pattern = line.trim_start_matches(['!', '/']);
        let glob = GlobBuilder::new(&normalize(&escaped.join(pattern)).to_string_lossy())
            .literal_separator(true)
            .build();
        let glob = glob.map_err(|error| Failure::Usage(error.to_string()))?.compile_matcher();
        let fixed: PathBuf = pattern.split('/').take_while(|name| !name.contains(['*', '?', '['])).collect();
        Ok(PathPattern { glob, exception: line.starts_with('!').then(|| base.join(fixed)) })
    };
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(compile).collect()
}

fn matches(patterns: &[PathPattern], path: &Path) -> bool {
    let last = patterns.iter().rfind(|one| path.ancestors().any(|above| one.glob.is_match(above)));
    last.is_some_and(|one| one.exception.is_none())
}

pub struct WatchedTree {
    root: PathBuf,
    include: Vec<PathPattern>,
    ignore: Vec<Vec<PathPattern>>,
    mounted: Vec<PathBuf>,
}

impl WatchedTree {
    pub fn new(rule: &WatchRule, build: Option<&ImageBuild>, mounted: Vec<PathBuf>) -> Result<Self> {
        let mut ignore = vec![compile(&rule.path, &[TEMPORARY])?, compile(&rule.path, &rule.ignore)?];
        if let Some(ImageBuild { context, options, .. }) = build {
            let file =
                options.iter().find_map(|option| option.strip_prefix("--file=")).unwrap_or("Dockerfile");
            let read = |name| fs::read_to_string(Path::new(context).join(format!("{name}.dockerignore")));
            let text = read(file).or_else(|_| read("")).unwrap_or_default();
            ignore.push(compile(Path::new(context), &Vec::from_iter(text.lines()))?);
        }
        Ok(Self { root: rule.path.clone(), include: compile(&rule.path, &rule.include)?, ignore, mounted })
    }

    /// Whether nothing at or below this path is selected.
    pub fn skips(&self, path: &Path) -> bool {
        let is_related = |other: &PathBuf| other.starts_with(path) || path.starts_with(other);
        self.mounted.iter().any(|mounted| path.starts_with(mounted))
            || self.ignore.iter().any(|list| {
                matches(list, path) && !list.iter().filter_map(|one| one.exception.as_ref()).any(is_related)
            })
    }

    fn selects(&self, path: &Path) -> bool {
        (self.include.is_empty() || matches(&self.include, path))
            && !self.ignore.iter().any(|list| matches(list, path))
    }

    pub fn list(&self, before: &FileListing) -> FileListing {
        let mut found = FileListing::new();
        let walk = WalkDir::new(&self.root).into_iter();
        for entry in walk.filter_entry(|one| before.contains_key(one.path()) || !self.skips(one.path())) {
            match entry.and_then(|one| Ok((one.metadata()?, one.into_path()))) {
                Ok((_, path)) if path == self.root && path.is_dir() => {}
                Ok((_, path)) if !before.contains_key(&path) && !self.selects(&path) => {}
                Ok((data, path)) => {
                    let data = if path == self.root { path.metadata().unwrap_or(data) } else { data };
                    let file =
                        FileVersion::File { size: data.len(), changed_at: (data.ctime(), data.ctime_nsec()) };
                    found.insert(path, if data.is_dir() { FileVersion::Directory } else { file });
                }
                Err(error) => {
                    let unknown =
                        before.iter().filter(|(path, _)| error.path().is_none_or(|at| path.starts_with(at)));
                    found.extend(unknown.map(|(path, version)| (path.clone(), *version)));
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_select_as_in_docker_and_a_missing_root_deletes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("a[1]");
        for name in
            ["a.js", "a.js~", ".git/x", "data/db", "lib/b.js", "lib/tmp/c", "tmp/d", "tmp/kept", "key"]
        {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        }
        fs::write(root.join(".dockerignore"), "# Private\n/key\n.docker*").unwrap();
        let build = ImageBuild { context: root.display().to_string(), ..Default::default() };
        let tree = |include: &str| {
            let (include, ignore) =
                (vec![include.to_owned()], vec!["./tmp/".to_owned(), "!tmp/k*".to_owned()]);
            let rule = WatchRule { path: root.clone(), include, ignore, ..Default::default() };
            WatchedTree::new(&rule, Some(&build), vec![root.join("data")]).unwrap()
        };
        for (include, expected) in [
            ("", "a.js lib lib/b.js lib/tmp lib/tmp/c tmp/kept"),
            ("*.js", "a.js"),
            ("**/*.js", "a.js lib/b.js"),
        ] {
            let found = Vec::from_iter(tree(include).list(&FileListing::new()).into_keys());
            assert_eq!(found, Vec::from_iter(expected.split(' ').map(|name| root.join(name))));
        }
        let before = tree("").list(&FileListing::new());
        fs::remove_dir_all(&root).unwrap();
        assert_eq!(tree("").list(&before), before);
    }
}
