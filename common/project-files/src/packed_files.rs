//! Packs a file or directory of a project, so that it can be pushed like an image.
//!
//! Invariant: the reference depends only on names, content, modes and owners, so a new checkout is no change. Each layer
//! is a tar archive of a part of the files, and an edit changes one layer.

use std::{
    collections::BTreeMap,
    fs::{self, File, Metadata},
    io::{self, BufWriter, Read as _, Seek as _, Write as _},
    ops::Range,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use skein_common::image::{FILES_PLATFORM, ImageBlob, ImageManifest};
use skein_images::{
    SavedImage,
    digest::{digest_of, read_chunk},
};
use tar::{EntryType, Header};

use crate::{git, ignore_rules::IgnoreRules, pack_cache::PackCache, physical_path::join};

pub const MAX_PROJECT_BYTES: u64 = 1 << 30;
pub const MAX_PROJECT_FILES: usize = 200_000;
/// The name of the file or directory itself in the archives.
pub(crate) const ROOT: &str = "content";
/// The record of a volume. A backup saves it inside the content, where the next update finds it after a restore.
pub const VOLUME_RECORD: &str = ".skein-project-files";
/// The only content of the volume of a single file.
pub const SINGLE_FILE: &str = ".skein-file";
/// The nanoseconds in the modification time of a file that is still as a deployment has unpacked it.
pub(crate) const MARK_NANOS: Range<i64> = 736_530_000..736_540_000;
/// Files above this size get a layer of their own. The others share layers of about this size.
const LAYER_BYTES: u64 = 512 << 10;
/// Of each kind. The details of the checkout count as a large file.
const MAX_LAYERS: usize = 64;
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];
const MAX_DETAILS_BYTES: u64 = 16 << 20;

/// A path that containers can write to.
#[derive(Debug, Clone)]
pub struct WritableMount {
    /// The project's directory.
    pub project: PathBuf,
    /// Replaces the owners of the local files.
    pub owner: Option<(u32, u32)>,
    /// `NODE:PATH` if the path is on a node, where the containers of Docker Compose may have written to it.
    pub origin: Option<String>,
}

/// The last layer of a writable path. It does not affect the reference, and its stored format starts with
/// an empty archive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CheckoutDetails {
    pub rules: IgnoreRules,
    /// The modification times of the entries, in the byte order of their paths.
    pub times: Vec<Option<i64>>,
    pub owner: Option<(u32, u32)>,
    pub origin: Option<String>,
    /// Whether Git tracks each entry, in the order of `times`; empty = the checkout has no repository.
    pub tracked: Vec<bool>,
}

impl CheckoutDetails {
    fn of(root: &Path, entries: &Entries, mount: &WritableMount) -> io::Result<Self> {
        let times =
            entries.iter().map(|(path, found)| (path.as_os_str(), found.as_ref().map(Metadata::mtime)));
        let times: BTreeMap<_, _> = times.collect();
        let tracked = git::tracked_files(root, root)?;
        Ok(Self {
            tracked: tracked
                .iter()
                .flat_map(|all| times.keys().map(|path| all.contains_key(Path::new(path))))
                .collect(),
            rules: IgnoreRules::read(&mount.project, root, entries.keys())?,
            times: times.into_values().collect(),
            owner: mount.owner,
            origin: mount.origin.clone(),
        })
    }

    /// `None` = the layer is an archive of files.
    pub fn read(mut layer: &File) -> io::Result<Option<Self>> {
        let start = EMPTY_ARCHIVE.len() as u64;
        if layer.metadata()?.len() <= start || read_chunk(layer, 0..start)? != EMPTY_ARCHIVE {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        layer.seek(io::SeekFrom::Start(start))?;
        layer.take(MAX_DETAILS_BYTES).read_to_end(&mut bytes)?;
        rmp_serde::from_slice(&bytes).map(Some).map_err(io::Error::other)
    }
}

#[derive(Debug)]
pub struct PackedFiles {
    pub image: SavedImage,
    /// The number of regular files, and their size.
    pub files: usize,
    pub bytes: u64,
}

/// Relative paths; `None` = a mount point that does not exist.
type Entries = BTreeMap<PathBuf, Option<Metadata>>;

fn size(metadata: Option<&Metadata>) -> u64 {
    metadata.filter(|one| one.is_file()).map_or(0, Metadata::len)
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the layers that are not in the cache to `out`. The directories in `mount_points` are packed without their
/// content. Sockets, pipes and devices are skipped.
///
/// # Errors
/// When a file cannot be read, or a limit is exceeded.
pub fn pack_files(
    root: &Path,
    mount_points: &[PathBuf],
    writable: Option<&WritableMount>,
    cache: &mut PackCache,
    mut out: File,
) -> io::Result<PackedFiles> {
    let entries = list(root, mount_points)?;
    let (mut layers, mut starts) = (Vec::new(), BTreeMap::new());
    let mut finish = |mut out: &File, start| {
        let end = out.stream_position()?;
        let blob = ImageBlob { digest: digest_of(out, start..end)?, size: end - start };
        starts.insert(blob.clone(), start);
        io::Result::Ok(blob)
    };
    for layer in distribute(&entries) {
        layers.push(cache.layer(&layer, || {
            let start = (&out).stream_position()?;
            let mut archive = tar::Builder::new(BufWriter::new(&out));
            for (path, metadata) in &layer {
                let source = join(root, path);
                append(&mut archive, &source, &join(ROOT.as_ref(), path), *metadata).map_err(at(&source))?;
            }
            archive.into_inner()?.flush()?;
            finish(&out, start)
        })?);
    }
    // Viewers see the digest of the configuration, so it must not lead to the layers.
    let start = out.stream_position()?;
    let digests: String = layers.iter().map(|layer| layer.digest.hex()).collect();
    out.write_all(digest(&SHA256, digests.as_bytes()).as_ref())?;
    let config = finish(&out, start)?;
    if let Some(mount) = writable {
        let (start, details) = (out.stream_position()?, CheckoutDetails::of(root, &entries, mount)?);
        out.write_all(&EMPTY_ARCHIVE)?;
        out.write_all(&rmp_serde::to_vec_named(&details).map_err(io::Error::other)?)?;
        layers.push(finish(&out, start)?);
    }
    let manifest = ImageManifest { config, layers, platform: FILES_PLATFORM.to_owned() };
    Ok(PackedFiles {
        image: SavedImage::new(manifest, out, starts),
        files: entries.values().flatten().filter(|one| one.is_file()).count(),
        bytes: entries.values().map(|one| size(one.as_ref())).sum(),
    })
}

fn list(root: &Path, mount_points: &[PathBuf]) -> io::Result<Entries> {
    let mut entries: Entries =
        mount_points.iter().flat_map(|path| path.ancestors()).map(|path| (path.to_owned(), None)).collect();
    let (mut open, mut bytes) = (Vec::new(), 0);
    match fs::metadata(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => drop(entries.insert(PathBuf::new(), None)),
        Ok(found) if !found.is_file() && !found.is_dir() => {
            return Err(io::Error::other("it is neither a file nor a directory"));
        }
        found => open.push((PathBuf::new(), found?)),
    }
    while let Some((path, metadata)) = open.pop() {
        if metadata.is_dir() && !mount_points.contains(&path) {
            let directory = join(root, &path);
            for child in fs::read_dir(&directory).map_err(at(&directory))? {
                let child = child?;
                // A directory that was copied out of a volume can have one.
                if child.file_name() == VOLUME_RECORD {
                    continue;
                }
                open.push((path.join(child.file_name()), child.metadata().map_err(at(&child.path()))?));
            }
        }
        bytes += size(Some(&metadata));
        if bytes > MAX_PROJECT_BYTES || entries.len() + open.len() > MAX_PROJECT_FILES {
            let limits = format!("{} GiB or {MAX_PROJECT_FILES} files", MAX_PROJECT_BYTES >> 30);
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("it exceeds the limit of {limits}"),
            ));
        }
        if metadata.is_dir() || metadata.is_file() || metadata.is_symlink() {
            entries.insert(path, Some(metadata));
        }
    }
    Ok(entries)
}

/// A small file's layer follows from its name, so it does not depend on the other files until their size doubles.
fn distribute(entries: &Entries) -> Vec<Vec<(&Path, Option<&Metadata>)>> {
    let all = || entries.iter().map(|(path, found)| (path.as_path(), found.as_ref()));
    let mut large: Vec<_> = all().filter(|(_, found)| size(*found) > LAYER_BYTES).collect();
    large.sort_by_key(|(_, found)| std::cmp::Reverse(size(*found)));
    large.truncate(MAX_LAYERS - 1);
    let small = || {
        all().filter(|(path, found)| size(*found) <= LAYER_BYTES || large.iter().all(|one| one.0 != *path))
    };
    let wanted = small().map(|(_, found)| size(found) + 512).sum::<u64>() / LAYER_BYTES;
    let count = usize::try_from(wanted).unwrap_or(MAX_LAYERS).next_power_of_two().min(MAX_LAYERS);
    let mut layers = vec![Vec::new(); count];
    for entry @ (path, _) in small() {
        layers[usize::from(digest(&SHA256, path.as_os_str().as_bytes()).as_ref()[0]) % count].push(entry);
    }
    layers.extend(large.iter().map(|entry| vec![*entry]));
    layers
}

fn append(
    archive: &mut tar::Builder<impl io::Write>,
    source: &Path,
    name: &Path,
    metadata: Option<&Metadata>,
) -> io::Result<()> {
    let (mut header, size) = (Header::new_gnu(), size(metadata));
    header.set_size(size);
    header.set_mode(metadata.map_or(0o755, |one| one.mode() & 0o7777));
    header.set_uid(metadata.map_or(0, |one| one.uid().into()));
    header.set_gid(metadata.map_or(0, |one| one.gid().into()));
    if metadata.is_some_and(Metadata::is_file) {
        // The header is already written if the file shrinks in the meantime.
        archive.append_data(&mut header, name, File::open(source)?.chain(io::repeat(0)).take(size))
    } else if metadata.is_some_and(Metadata::is_symlink) {
        header.set_entry_type(EntryType::Symlink);
        // As content, because the link field of an archive is normalized.
        let target = fs::read_link(source)?;
        header.set_size(target.as_os_str().len() as u64);
        archive.append_data(&mut header, name, target.as_os_str().as_bytes())
    } else {
        header.set_entry_type(EntryType::Directory);
        archive.append_data(&mut header, name, io::empty())
    }
}
