//! `skein cp`: copies files and directories to and from containers, following the rules of `docker cp`.
//!
//! Files are transferred as tar archives. The container engine creates and extracts them, so the image does not need
//! `tar`. See `archive` for the local side.

mod archive;

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
};

use skein_output::text;
use skein_proto::v1::{ContainerPath, exec_start::ConnectTo};
use tokio::{
    io::{empty, sink},
    net::unix::pipe,
    sync::oneshot,
};

use super::container_stream::ContainerStream;
use crate::{
    app::App,
    failure::{Failure, Result},
};

/// The longest chain of symbolic links that Linux follows.
const MAX_LINKS: usize = 40;

/// Copy files or directories between a container and this machine
///
/// Follows the same rules as docker cp. If the destination is an existing directory, the source is copied into it. A
/// source that ends with /. copies the contents of the directory. Use - to read a tar archive from standard input or
/// write one to standard output. Files outside volumes are lost when the container is replaced.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cp shop_web.3:/var/log/nginx ./logs     copy a directory out of a container
  skein cp ./index.html shop_web:/srv/          copy a file to the first running instance
  skein cp ./site/. shop_web:/srv               copy the contents of a directory
  skein cp shop_db:/etc/passwd - | tar -x")]
pub struct CpArgs {
    /// INSTANCE:PATH, SERVICE:PATH (uses the first running instance), a local path, or -
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// Destination, in the same format as SOURCE
    #[arg(value_name = "DESTINATION")]
    pub destination: String,
    #[command(flatten)]
    pub options: CopyOptions,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct CopyOptions {
    /// Keep the numeric owners of the files that are copied into a container
    #[arg(long, short)]
    archive: bool,
    /// If SOURCE is a symbolic link in a container, copy its target
    #[arg(long, short = 'L')]
    follow_link: bool,
}

/// One side of a copy.
#[derive(Debug, PartialEq, Eq)]
pub enum CopyLocation<'a> {
    Container { target: &'a str, path: &'a str },
    Local(&'a str),
    Standard,
}

impl<'a> CopyLocation<'a> {
    pub fn parse(text: &'a str) -> Self {
        match text.split_once(':') {
            _ if text == "-" => Self::Standard,
            Some((target, path))
                if !target.is_empty() && !target.starts_with('.') && !target.contains('/') =>
            {
                Self::Container { target, path }
            }
            _ => Self::Local(text),
        }
    }
}

pub async fn run(app: &App, args: CpArgs) -> Result<()> {
    match (CopyLocation::parse(&args.source), CopyLocation::parse(&args.destination)) {
        (CopyLocation::Container { .. }, CopyLocation::Container { .. }) => {
            Err(usage!("copying between containers is not supported"))
        }
        (_, CopyLocation::Container { target, path: "" }) => {
            Err(usage!("a path is missing after the colon, as in {target}:/srv"))
        }
        (CopyLocation::Container { target, path }, to) => {
            let mut source = CopySource::new(path)?;
            let mut to = match to {
                CopyLocation::Local(to) => Some(app.folder.join(to)),
                CopyLocation::Standard | CopyLocation::Container { .. } => None,
            };
            if args.options.follow_link {
                // The copy has the name of the link.
                if let Some(directory) = to.as_mut().filter(|to| to.is_dir() && !source.is_content) {
                    directory.extend(Path::new(&source.path).file_name());
                    source.is_content = true;
                }
                source.path = Box::pin(follow_links(app, target, source.path)).await?;
            }
            let copied = download(app, target, source, to.clone()).await?;
            if to.is_some() {
                app.terminal.note(&copied_to(copied, &args.destination));
            }
            Ok(())
        }
        (from, CopyLocation::Container { target, path }) => {
            let from = match from {
                CopyLocation::Local(from) => Some(from),
                CopyLocation::Standard | CopyLocation::Container { .. } => None,
            };
            let (copied, instance) = upload(app, from, target, path, args.options.archive).await?;
            app.terminal.note(&copied_to(copied, &format!("{instance}:{path}")));
            Ok(())
        }
        _ => Err(usage!("either the source or the destination must be in a container: INSTANCE:PATH")),
    }
}

fn copied_to(bytes: u64, destination: &str) -> String {
    format!("Successfully copied {} to {destination}", text::bytes(bytes))
}

/// A path, and whether it refers only to the directory's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CopySource {
    path: String,
    is_content: bool,
}

impl CopySource {
    fn new(path: &str) -> Result<Self> {
        if path.is_empty() {
            return Err(usage!("a path is missing after the colon"));
        }
        let (folder, is_content) = match path.strip_suffix("/.") {
            Some(folder) => (folder, true),
            None => (path, path == "."),
        };
        let path = if folder.is_empty() { "/" } else { folder };
        Ok(Self { path: path.to_owned(), is_content })
    }
}

/// Returns the path at the end of a chain of links. It reads only the first entry of each archive.
async fn follow_links(app: &App, target: &str, mut path: String) -> Result<String> {
    for _ in 0..MAX_LINKS {
        let stream = ContainerStream::open(app, target, ConnectTo::ReadPath(path.clone())).await?;
        let (reader, writer) = io::pipe()?;
        let link = in_thread(|| archive::link_target(reader));
        match stream.copy_both_ways(empty(), pipe::Sender::from_owned_fd(writer.into())?).await {
            Ok(()) | Err(Failure::Output(_)) => {}
            Err(failure) => return Err(failure),
        }
        let Some(link) = link.await.map_err(|error| failed(path.as_ref(), &error))? else { return Ok(path) };
        path = Path::new(&path).with_file_name(link).display().to_string();
    }
    Err(failed!("{path}: too many levels of symbolic links"))
}

/// Copies to `to`, or to standard output as an archive. Returns the size of the files.
async fn download(app: &App, target: &str, source: CopySource, to: Option<PathBuf>) -> Result<u64> {
    let stream = ContainerStream::open(app, target, ConnectTo::ReadPath(source.path)).await?;
    let (reader, writer) = io::pipe()?;
    let unpacked = in_thread(move || match to {
        Some(to) => archive::unpack(reader, &to, source.is_content),
        None => io::copy(&mut { reader }, &mut io::stdout()),
    });
    let carried = stream.copy_both_ways(empty(), pipe::Sender::from_owned_fd(writer.into())?).await;
    match (carried, unpacked.await) {
        (_, Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => Err(Failure::Output(error)),
        // The archive reader stopped early, so its error is the cause.
        (Ok(()) | Err(Failure::Output(_)), Err(error)) => Err(Failure::Failed(error.to_string())),
        (carried, unpacked) => carried.map(|()| unpacked.unwrap_or_default()),
    }
}

/// Copies `from`, or the archive on standard input. Returns the size of the files, and the instance that has them.
async fn upload(
    app: &App,
    from: Option<&str>,
    target: &str,
    path: &str,
    keeps_owners: bool,
) -> Result<(u64, String)> {
    let source = from.map(CopySource::new).transpose()?;
    let source = match source {
        Some(source) => {
            let path = app.folder.join(&source.path);
            let found = fs::metadata(&path).map_err(|error| failed(&path, &error))?;
            Some((path, source.is_content, found.is_dir()))
        }
        None => None,
    };
    let stream = ContainerStream::open(app, target, ConnectTo::WritePath(path.to_owned())).await?;
    let instance = stream.started.instance_name.clone();
    let found = stream.started.path.clone().unwrap_or_default();
    let name = match &source {
        Some((from, is_content, is_folder)) => {
            destination_name(&found, from, (*is_content, *is_folder), path)?
        }
        None if !found.is_folder => {
            return Err(failed!("the destination {target}:{path} must be an existing directory"));
        }
        None => PathBuf::new(),
    };
    let (reader, writer) = io::pipe()?;
    let packed = in_thread(move || match source {
        Some((from, ..)) => archive::pack(writer, &from, &name, keeps_owners),
        None => io::copy(&mut io::stdin(), &mut { writer }),
    });
    let carried = stream.copy_both_ways(pipe::Receiver::from_owned_fd(reader.into())?, sink()).await;
    match (carried, packed.await) {
        // A broken pipe means that the container closed the stream early, and `carried` holds the reason.
        (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::Failed(error.to_string()))
        }
        (carried, packed) => carried.map(|()| (packed.unwrap_or_default(), instance)),
    }
}

/// Returns the path of the copy within the extraction directory. If empty, the source's contents go directly into that
/// directory.
fn destination_name(
    found: &ContainerPath,
    from: &Path,
    (is_content, is_folder): (bool, bool),
    path: &str,
) -> Result<PathBuf> {
    if found.is_folder {
        if is_folder && is_content {
            return Ok(PathBuf::new());
        }
        if let Some(name) = from.file_name() {
            return Ok(name.into());
        }
        // The path ends with `..`.
        let real = fs::canonicalize(from).map_err(|error| failed(from, &error))?;
        return Ok(PathBuf::from(real.file_name().unwrap_or_default()));
    }
    if found.exists && is_folder {
        return Err(failed!("cannot copy a directory to the file {path}"));
    }
    if !is_folder && path.ends_with('/') {
        return Err(failed!("the destination directory {path} does not exist"));
    }
    Ok(PathBuf::from(&found.name))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    failed!("{}: {error}", path.display())
}

/// Runs blocking file I/O on a separate thread.
fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let (sender, result) = oneshot::channel();
    thread::spawn(move || sender.send(work()));
    async { result.await.unwrap_or_else(|_| Err(io::Error::other("copying failed"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_locations_like_docker_cp() {
        let container = |target, path| CopyLocation::Container { target, path };
        for (text, place) in [
            ("web:/srv", container("web", "/srv")),
            ("shop_web.3:srv/a:b", container("shop_web.3", "srv/a:b")),
            ("-", CopyLocation::Standard),
            ("./a:b", CopyLocation::Local("./a:b")),
            ("/a:b", CopyLocation::Local("/a:b")),
            ("a/b", CopyLocation::Local("a/b")),
        ] {
            assert_eq!(CopyLocation::parse(text), place, "{text}");
        }
    }

    #[test]
    fn trailing_dot_selects_directory_contents() {
        for (text, path, is_content) in
            [("/srv", "/srv", false), ("/srv/.", "/srv", true), ("/.", "/", true), (".", ".", true)]
        {
            assert_eq!(
                CopySource::new(text).unwrap(),
                CopySource { path: path.to_owned(), is_content },
                "{text}"
            );
        }
        assert!(CopySource::new("").is_err());
    }

    #[test]
    fn destination_name_matches_docker_cp() {
        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join("site");
        // A link is copied under its own name.
        std::os::unix::fs::symlink(folder.path(), &from).unwrap();
        let found = |exists, is_folder| ContainerPath { exists, is_folder, name: "srv".to_owned() };
        let name = |found: ContainerPath, kind, path| destination_name(&found, &from, kind, path).ok();
        let (file, all, content) = ((false, false), (false, true), (true, true));
        for (there, kind, path, expected) in [
            (found(true, true), file, "/srv", Some("site")),
            (found(true, true), all, "/srv", Some("site")),
            (found(true, true), content, "/srv", Some("")),
            (found(true, false), file, "/srv", Some("srv")),
            (found(true, false), all, "/srv", None),
            (found(false, false), file, "/srv", Some("srv")),
            (found(false, false), file, "/srv/", None),
            (found(false, false), all, "/srv/", Some("srv")),
        ] {
            assert_eq!(
                name(there.clone(), kind, path),
                expected.map(PathBuf::from),
                "{there:?} {kind:?} {path}"
            );
        }
    }
}
