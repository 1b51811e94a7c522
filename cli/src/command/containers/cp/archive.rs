//! Packs local files into tar archives, and unpacks archives received from containers.
//!
//! Invariant: nothing is written outside the destination, regardless of the archive's contents. As with `docker cp`,
//! files copied into a container are owned by root by default, and unpacked files are owned by the user.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path, PathBuf},
};

use tar::{Archive, Builder, Entry, EntryType, Header};

/// Packs a file or directory under `name`, or only the directory's contents if `name` is empty. Returns the total file
/// size.
pub(super) fn pack(to: impl Write, from: &Path, name: &Path, keeps_owners: bool) -> io::Result<u64> {
    let mut archive = Builder::new(to);
    let size = add(&mut archive, &fs::canonicalize(from)?, name, keeps_owners)?;
    archive.into_inner()?.flush()?;
    Ok(size)
}

fn add(archive: &mut Builder<impl Write>, from: &Path, name: &Path, keeps_owners: bool) -> io::Result<u64> {
    let found = fs::symlink_metadata(from)?;
    let mut header = Header::new_gnu();
    header.set_metadata(&found);
    if !keeps_owners {
        header.set_uid(0);
        header.set_gid(0);
    }
    if found.is_symlink() {
        header.set_size(0);
        archive.append_link(&mut header, name, fs::read_link(from)?)?;
        return Ok(0);
    }
    if found.is_file() {
        archive.append_data(&mut header, name, File::open(from)?.take(found.len()))?;
        return Ok(found.len());
    }
    if !found.is_dir() {
        // Sockets and devices are meaningless on another machine.
        return Ok(0);
    }
    if name != Path::new("") {
        header.set_size(0);
        archive.append_data(&mut header, name, io::empty())?;
    }
    let mut size = 0;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        size += add(archive, &entry.path(), &name.join(entry.file_name()), keeps_owners)?;
    }
    Ok(size)
}

/// Returns the target of the archive's first entry, if that is a link.
pub(super) fn link_target(from: impl Read) -> io::Result<Option<PathBuf>> {
    let mut archive = Archive::new(from);
    let first = archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    Ok(first.link_name()?.map(PathBuf::from))
}

/// Unpacks an archive whose first entry is the copied file or directory. Returns the total file size.
pub(super) fn unpack(from: impl Read, to: &Path, is_content: bool) -> io::Result<u64> {
    let mut archive = Archive::new(from);
    let (mut root, mut size) = (None, 0);
    // Directory permissions are set last, because files cannot be created in a read-only directory.
    let mut folders = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = names(&entry.path()?)?;
        let root = match &root {
            Some(root) => root,
            None => root.insert(ExtractionRoot::new(&entry, &path, to, is_content)?),
        };
        let path = root.place(&path)?;
        match entry.header().entry_type() {
            EntryType::Directory => {
                // Copying contents into an existing directory does not change its mode.
                if path == to && to.is_dir() {
                    continue;
                }
                // The destination's parent directory must exist.
                match fs::create_dir(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
                    made => made.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?,
                }
                if !path.is_symlink() {
                    folders.push((path, entry.header().mode()?));
                }
            }
            EntryType::Link => {
                let linked = entry.link_name()?.ok_or(io::ErrorKind::InvalidData)?;
                let linked = root.place(&names(&linked)?)?;
                if path.symlink_metadata().is_ok() {
                    fs::remove_file(&path)?;
                }
                // Some file systems have no hard links. Copying a symlink would read a file of this machine.
                match fs::hard_link(&linked, &path) {
                    Err(_) if !linked.is_symlink() => drop(fs::copy(&linked, &path)?),
                    result => result?,
                }
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse | EntryType::Symlink => {
                size += entry.size();
                entry.unpack(&path)?;
            }
            _ => {}
        }
    }
    for (path, mode) in folders.into_iter().rev() {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o777))?;
    }
    Ok(size)
}

/// Returns the components of a path. Paths in an archive cannot point upwards.
fn names(path: &Path) -> io::Result<Vec<PathBuf>> {
    let names = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(Ok(name.into())),
        Component::RootDir | Component::CurDir => None,
        Component::ParentDir | Component::Prefix(_) => {
            Some(Err(io::Error::other(format!("unsafe path in the container's archive: {}", path.display()))))
        }
    });
    names.collect()
}

/// The destination of the copied file or directory.
struct ExtractionRoot {
    path: PathBuf,
    /// The number of leading path components in the archive that correspond to the root.
    depth: usize,
}

impl ExtractionRoot {
    fn new(first: &Entry<impl Read>, path: &[PathBuf], to: &Path, is_content: bool) -> io::Result<Self> {
        let is_folder = first.header().entry_type() == EntryType::Directory;
        let refused = |why: &str| Err(io::Error::other(format!("{}: {why}", to.display())));
        let path_there = match fs::metadata(to) {
            Ok(found) if found.is_dir() && is_folder && is_content => to.to_owned(),
            Ok(found) if found.is_dir() => path.last().map_or_else(|| to.to_owned(), |name| to.join(name)),
            Ok(_) if is_folder => return refused("cannot copy a directory to a file"),
            Err(_) if !is_folder && to.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                return refused("the directory does not exist");
            }
            _ => to.to_owned(),
        };
        Ok(Self { path: path_there, depth: path.len() })
    }

    /// Returns an entry's destination, after checking that no link points outside the root.
    fn place(&self, names: &[PathBuf]) -> io::Result<PathBuf> {
        let inner = names.get(self.depth..).unwrap_or_default();
        let path = inner.iter().fold(self.path.clone(), |path, name| path.join(name));
        let Some(folder) = path.parent().filter(|_| !inner.is_empty()) else { return Ok(path) };
        if folder.canonicalize()?.starts_with(self.path.canonicalize()?) {
            return Ok(path);
        }
        Err(io::Error::other(format!("a link in the archive points outside {}", self.path.display())))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn header(kind: EntryType) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_size(0);
        header
    }

    fn read(path: impl AsRef<Path>) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn directory_round_trips_through_an_archive() {
        let folder = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("site"), folder.path().join("copy"));
        fs::create_dir_all(from.join("css")).unwrap();
        fs::write(from.join("css/a.css"), "blue").unwrap();
        fs::write(from.join("run"), "now").unwrap();
        fs::set_permissions(from.join("run"), fs::Permissions::from_mode(0o750)).unwrap();
        symlink("run", from.join("link")).unwrap();
        let mut packed = Vec::new();
        assert_eq!(pack(&mut packed, &from, Path::new("site"), false).unwrap(), 7);

        // Three cases: a new destination, an existing directory, and copying only the contents.
        for (is_content, expected) in [(false, to.clone()), (false, to.join("site")), (true, to.clone())] {
            assert_eq!(unpack(packed.as_slice(), &to, is_content).unwrap(), 7);
            assert_eq!(read(expected.join("css/a.css")), "blue");
            assert_eq!(read(expected.join("link")), "now");
            assert_eq!(fs::metadata(expected.join("run")).unwrap().permissions().mode() & 0o777, 0o750);
        }
    }

    #[test]
    fn file_is_unpacked_into_a_directory_or_renamed() {
        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join("a");
        fs::write(&from, "one").unwrap();
        let mut packed = Vec::new();
        pack(&mut packed, &from, Path::new("hosts"), false).unwrap();
        let inner = folder.path().join("inner");
        fs::create_dir(&inner).unwrap();
        unpack(packed.as_slice(), &inner, false).unwrap();
        unpack(packed.as_slice(), &inner.join("new"), false).unwrap();
        assert_eq!(
            (read(inner.join("hosts")), read(inner.join("new"))),
            ("one".to_owned(), "one".to_owned())
        );
        let missing = folder.path().join("missing/");
        assert!(
            unpack(packed.as_slice(), &missing, false).unwrap_err().to_string().contains("does not exist")
        );
    }

    #[test]
    fn no_archive_writes_outside_of_its_destination() {
        let folder = tempfile::tempdir().unwrap();
        let (outside, to) = (folder.path().join("outside"), folder.path().join("to"));
        fs::create_dir(&outside).unwrap();
        let mut archive = Builder::new(Vec::new());
        archive.append_data(&mut header(EntryType::Directory), "site", io::empty()).unwrap();
        archive.append_link(&mut header(EntryType::Symlink), "site/out", &outside).unwrap();
        archive.append_data(&mut header(EntryType::Regular), "site/out/file", io::empty()).unwrap();
        let packed = archive.into_inner().unwrap();
        let refused = unpack(packed.as_slice(), &to, false).unwrap_err().to_string();
        assert!(refused.contains("points outside"), "{refused}");
        assert!(!outside.join("file").exists());
        assert!(names(Path::new("site/../../file")).is_err());
    }

    #[test]
    fn links_stay_links_and_the_destination_keeps_its_mode() {
        let to = tempfile::tempdir().unwrap();
        fs::set_permissions(&to, fs::Permissions::from_mode(0o1777)).unwrap();
        fs::write(to.path().join("local"), "private").unwrap();
        let mut archive = Builder::new(Vec::new());
        archive.append_data(&mut header(EntryType::Directory), "d", io::empty()).unwrap();
        archive.append_link(&mut header(EntryType::Symlink), "d/a", "local").unwrap();
        archive.append_link(&mut header(EntryType::Link), "d/b", "d/a").unwrap();
        let packed = archive.into_inner().unwrap();
        for _ in 0..2 {
            unpack(packed.as_slice(), to.path(), true).unwrap();
            assert_eq!(fs::read_link(to.path().join("b")).unwrap(), Path::new("local"));
            assert_eq!(fs::metadata(&to).unwrap().permissions().mode() & 0o7777, 0o1777);
        }
    }
}
