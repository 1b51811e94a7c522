//! Recognizes the files of embedded databases by their names.

use std::path::Path;

/// A database applies the files with these suffixes to itself, whichever copy they come from.
pub(crate) const JOURNALS: [&str; 4] = ["-wal", "-shm", "-journal", ".wal"];
/// The extensions of databases that applications keep next to their source files.
const DATABASES: [&str; 5] = ["db", "sqlite", "sqlite3", "duckdb", "rdb"];

pub(crate) fn without_journal_suffix(path: &str) -> &str {
    JOURNALS.iter().find_map(|suffix| path.strip_suffix(suffix)).unwrap_or(path)
}

/// Whether this is the name of a database or of its journal.
#[must_use]
pub fn is_database(path: &Path) -> bool {
    let extension = path.to_str().and_then(|path| Path::new(without_journal_suffix(path)).extension());
    extension.is_some_and(|own| DATABASES.iter().any(|one| own == *one))
}
