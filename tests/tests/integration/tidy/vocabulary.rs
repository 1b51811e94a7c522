//! Rejects everyday words in the text that users read, where the field has a term that they would search for.

use skein_sources::{SourceFile, sources};

use super::check;

/// Each word, and what to write instead.
const WORDS: &[(&str, &str)] = &[
    ("folder", "directory"),
    ("folders", "directories"),
    ("at once", "immediately, concurrently"),
    ("anew", "again"),
    ("for good", "permanently"),
    ("for ever", "forever"),
    ("under way", "in progress"),
    ("cron line", "cron expression"),
    ("strangers", "unauthenticated clients"),
    ("by itself", "automatically"),
    ("by themselves", "automatically"),
    ("one after the other", "one at a time"),
    ("go on", "continue, keep running"),
    ("goes on", "continues, keeps running"),
    ("give way", "be preempted"),
    ("gives way", "is preempted"),
    ("whoever", "anyone who"),
];

/// Released names, and text that the planner reads back from stored instances.
const ALLOWED: &[&str] = &["--folder", "string folder =", "| `folder` |", "audit-strangers", "gives way to"];

/// Paths that users do not read, or that still have to be reworded.
const EXEMPT: &[&str] = &["proto/external/", "agent/src/runtime/fake"];

/// Returns the lines of the manual, the API and `--help`, or the string literals of the product's code.
fn user_text(file: &SourceFile) -> Vec<&str> {
    if file.is_test()
        || file.path.ends_with("tests.rs")
        || EXEMPT.iter().any(|path| file.path.starts_with(path))
    {
        Vec::new()
    } else if file.is_rust() {
        let is_code = |line: &&str| !line.trim_start().starts_with("//") && !line.contains("expect(");
        file.without_tests()
            .lines()
            .filter(is_code)
            .flat_map(|line| line.split('"').skip(1).step_by(2))
            .collect()
    } else if [".md", ".proto"].iter().any(|end| file.path.ends_with(end)) {
        file.text.lines().collect()
    } else {
        Vec::new()
    }
}

fn misleading(text: &str) -> Option<(&'static str, &'static str)> {
    let text = ALLOWED.iter().fold(text.to_lowercase(), |text, allowed| text.replace(allowed, ""));
    // With the braces, a placeholder such as `{folder}` is another word.
    let words: Vec<_> = text.split(|c: char| !c.is_alphanumeric() && !"_{}".contains(c)).collect();
    let text = format!(" {} ", words.join(" "));
    WORDS.iter().copied().find(|(word, _)| text.contains(&format!(" {word} ")))
}

#[test]
fn user_facing_text_uses_standard_terms() {
    let mut violations = Vec::new();
    for file in sources() {
        for text in user_text(&file) {
            if let Some((word, term)) = misleading(text) {
                violations.push(format!("{}: {word:?} ({term}): {}", file.path, text.trim()));
            }
        }
    }
    check("use the term that the Docker and Kubernetes manuals use", violations);
}

#[test]
fn only_whole_words_are_rejected() {
    assert_eq!(misleading("Folder for the log."), Some(("folder", "directory")));
    assert_eq!(misleading("it stops at once, and"), Some(("at once", "immediately, concurrently")));
    assert_eq!(misleading("cannot read {folder}: use --folder, and do that once"), None);
}
