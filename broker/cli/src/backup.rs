//! `rollcall backup`: writes a backup of the whole cluster to a file, to object storage, or to another program.

#[cfg_attr(not(feature = "s3"), path = "backup/without_s3.rs")]
mod bucket;
mod place;

use std::{
    fs::{File, OpenOptions, remove_file, rename},
    io::{self, BufReader, IsTerminal as _, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::{
    Args,
    builder::{PathBufValueParser, TypedValueParser as _},
};
use rollcall_cluster::backup::{Records, Unreadable};
use rollcall_ctl::{self as ctl, Access, Node};
use rollcall_terminal::spinner;

use bucket::Upload;
pub(super) use place::Place;

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    access: Access,
    /// Where the backup goes: a file, `-` for standard output, or s3://BUCKET/PATH. An existing file is replaced once the new
    /// one is complete. In a folder (DIR/ or s3://BUCKET/PATH/), its name contains the time
    #[arg(long, value_name = "FILE", value_parser = place())]
    out: Place,
    /// When the backup is complete, remove all but the newest N from the folder
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
}

/// A place as an argument.
pub(super) fn place() -> impl clap::builder::TypedValueParser<Value = Place> {
    PathBufValueParser::new().try_map(Place::parse)
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Node(#[from] ctl::Error),
    #[error("the backup is not complete: {0}")]
    Incomplete(#[from] Unreadable),
    #[error("{path}: {cause}; name a file in a directory that is there, writable and not full", path = .path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("{} is not a regular file: use `--out -` for a pipe", .0.display())]
    NoFile(PathBuf),
    #[error("{place}: {cause}")]
    Storage { place: Place, cause: io::Error },
    #[error("standard output does not take the whole backup: {0}")]
    Pipe(io::Error),
    #[error("a backup is not for reading: send standard output to a file or to another program")]
    Terminal,
    #[error("--keep needs a folder: let --out end with a slash")]
    KeepWithoutFolder,
    #[error("the backup is complete, but older ones were not removed from {place}: {cause}")]
    NotRemoved { place: Place, cause: io::Error },
}

/// Bytes that are read from the network and written at once.
const PIECE: usize = 256 << 10;

/// Writes the backup.
///
/// # Errors
/// If the cluster does not send the whole backup, or it cannot be written. Then an older file stays as it was.
pub fn run(options: &Options) -> Result<(), Error> {
    if options.keep.is_some() && !options.out.is_folder() {
        return Err(Error::KeepWithoutFolder);
    }
    let node = Node::new(&options.access);
    let out = options.out.for_new();
    let bytes = match &out {
        Place::Pipe => to_pipe(&node)?,
        Place::Disk(path) => to_file(&node, path)?,
        Place::Storage { bucket, key } => {
            let failed = |cause| Error::Storage { place: out.clone(), cause };
            to_storage(&node, Upload::begin(bucket, key).map_err(failed)?, failed)?
        }
    };
    let size = indicatif::HumanBytes(bytes);
    match out {
        // The backup itself is on standard output.
        Place::Pipe => eprintln!("the backup is complete: {size}"),
        Place::Disk(_) | Place::Storage { .. } => println!("{out}: {size}"),
    }
    let Some(keep) = options.keep else { return Ok(()) };
    let pruned = options.out.prune(&out, keep as usize);
    pruned.map_err(|cause| Error::NotRemoved { place: options.out.clone(), cause })
}

fn to_pipe(node: &Node<'_>) -> Result<u64, Error> {
    let mut pipe = io::stdout().lock();
    if pipe.is_terminal() {
        return Err(Error::Terminal);
    }
    let bytes = copy(node, &mut pipe, Error::Pipe)?;
    pipe.flush().map_err(Error::Pipe)?;
    Ok(bytes)
}

/// The file gets its name once the backup is complete and synced.
fn to_file(node: &Node<'_>, path: &Path) -> Result<u64, Error> {
    // A device or a pipe would be replaced by a file.
    if path.metadata().is_ok_and(|there| !there.is_file()) {
        return Err(Error::NoFile(path.into()));
    }
    let part = place::unfinished(path);
    let written = write(node, &part, path);
    if written.is_err() {
        // It may not exist. The first error is the one to report.
        let _ = remove_file(&part);
    }
    written
}

fn write(node: &Node<'_>, part: &Path, path: &Path) -> Result<u64, Error> {
    let failed = |cause| Error::File { path: path.into(), cause };
    // Only the owner may read it, because it contains everybody's messages.
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(part).map_err(failed)?;
    let bytes = copy(node, &mut file, failed)?;
    file.sync_all().and_then(|()| rename(part, path)).map_err(failed)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    Ok(bytes)
}

fn to_storage(node: &Node<'_>, mut upload: Upload, failed: impl Fn(io::Error) -> Error) -> Result<u64, Error> {
    let sent = copy(node, &mut upload, &failed).and_then(|bytes| upload.finish().map(|()| bytes).map_err(&failed));
    if sent.is_err() {
        // The first error is the one to report.
        let _ = upload.abort();
    }
    sent
}

/// Checks the backup as it arrives, and hands everything on. Returns its size in bytes. `failed` is for errors of `to`.
fn copy(node: &Node<'_>, to: &mut dyn Write, failed: impl FnOnce(io::Error) -> Error) -> Result<u64, Error> {
    let answer = node.send("GET", "backup", "application/octet-stream")?;
    let bar = spinner("{spinner} {bytes}, {bytes_per_sec}, {elapsed}");
    let mut copied = Copied { from: bar.wrap_read(answer.into_body().into_reader()), to, failure: None };
    let checked = check(BufReader::with_capacity(PIECE, &mut copied));
    bar.finish_and_clear();
    match copied.failure {
        Some(cause) => Err(failed(cause)),
        None => checked.map(|()| bar.position()).map_err(Error::Incomplete),
    }
}

fn check(backup: impl Read) -> Result<(), Unreadable> {
    let mut records = Records::open(backup)?;
    while records.read()?.is_some() {}
    Ok(())
}

/// Writes everything that is read from it somewhere else too.
struct Copied<'a, R> {
    from: R,
    to: &'a mut dyn Write,
    /// Why nothing more can be written.
    failure: Option<io::Error>,
}

impl<R: Read> Read for Copied<'_, R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(bytes)?;
        if let Err(cause) = self.to.write_all(&bytes[..read]) {
            let kind = cause.kind();
            self.failure = Some(cause);
            return Err(kind.into());
        }
        Ok(read)
    }
}
