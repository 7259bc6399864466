//! Where backups are: in files, in object storage, or on their way through a pipe.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::{NaiveDateTime, Utc};

use super::bucket::Bucket;

/// The names of backups in a folder. In this order, the newest is the last.
const NAME: &str = "rollcall-%Y%m%dT%H%M%SZ.backup";
/// What is added to the name of a file until it is complete.
const UNFINISHED: &str = "part";
/// Nobody writes to an unfinished file any more that has not changed for so long.
const ABANDONED: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// Standard output or standard input.
    Pipe,
    /// A file or a folder.
    Disk(PathBuf),
    /// An object or, if the key is empty or ends with a slash, a folder of objects.
    Storage { bucket: String, key: String },
}

impl Place {
    /// Understands an argument of the command line.
    pub fn parse(argument: PathBuf) -> Result<Self, &'static str> {
        if argument == Path::new("-") {
            return Ok(Place::Pipe);
        }
        let Some(address) = argument.to_str().and_then(|text| text.strip_prefix("s3://")) else {
            return Ok(Place::Disk(argument));
        };
        let (bucket, key) = address.split_once('/').unwrap_or((address, ""));
        // In a URL, these would lead to another object.
        if bucket.is_empty() || key.split('/').any(|part| part == "." || part == "..") {
            return Err("object storage is written as s3://BUCKET/PATH");
        }
        Ok(Place::Storage { bucket: bucket.into(), key: key.into() })
    }

    pub fn is_folder(&self) -> bool {
        match self {
            Place::Pipe => false,
            Place::Disk(path) => path.as_os_str().as_bytes().ends_with(b"/") || path.is_dir(),
            Place::Storage { key, .. } => key.is_empty() || key.ends_with('/'),
        }
    }

    fn inside(&self, name: &str) -> Self {
        match self {
            Place::Pipe => Place::Pipe,
            Place::Disk(folder) => Place::Disk(folder.join(name)),
            Place::Storage { bucket, key } => Place::Storage { bucket: bucket.clone(), key: format!("{key}{name}") },
        }
    }

    /// Where a new backup goes. In a folder, it is named after the time.
    pub fn for_new(&self) -> Self {
        if self.is_folder() { self.inside(&Utc::now().format(NAME).to_string()) } else { self.clone() }
    }

    /// The backup to read. In a folder, it is the newest.
    pub fn newest(&self) -> io::Result<Self> {
        if !self.is_folder() {
            return Ok(self.clone());
        }
        let none = || io::Error::new(io::ErrorKind::NotFound, "it contains no backup (rollcall-….backup)");
        self.backups()?.pop().ok_or_else(none)
    }

    /// The backups in this folder, the oldest first.
    fn backups(&self) -> io::Result<Vec<Self>> {
        let mut names = match self {
            Place::Pipe => vec![],
            Place::Disk(folder) => files(folder)?,
            Place::Storage { bucket, key } => Bucket::open(bucket)?.list(key)?,
        };
        names.retain(|name| NaiveDateTime::parse_from_str(name, NAME).is_ok());
        names.sort();
        Ok(names.iter().map(|name| self.inside(name)).collect())
    }

    /// Removes all but the newest backups from this folder, and what interrupted ones have left. `latest` always stays.
    pub fn prune(&self, latest: &Self, keep: usize) -> io::Result<()> {
        let mut others = self.backups()?;
        others.retain(|backup| backup != latest);
        others.truncate((others.len() + 1).saturating_sub(keep));
        others.iter().try_for_each(Self::remove)?;
        if let Place::Disk(folder) = self {
            for name in files(folder)? {
                let backup = name.strip_suffix(UNFINISHED).and_then(|name| name.strip_suffix('.'));
                let path = folder.join(&name);
                if backup.is_some_and(|name| NaiveDateTime::parse_from_str(name, NAME).is_ok()) && is_abandoned(&path) {
                    fs::remove_file(path)?;
                }
            }
        }
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        match self {
            Place::Pipe => Ok(()),
            Place::Disk(path) => fs::remove_file(path),
            Place::Storage { bucket, key } => Bucket::open(bucket)?.remove(key),
        }
    }

    /// The content, and its length if that is known.
    pub fn read(&self) -> io::Result<(Box<dyn Read>, Option<u64>)> {
        match self {
            Place::Pipe => Ok((Box::new(io::stdin().lock()), None)),
            Place::Disk(path) => {
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                Ok((Box::new(file), Some(length)))
            }
            Place::Storage { bucket, key } => Bucket::open(bucket)?.read(key),
        }
    }
}

/// The name of a file until it is complete.
pub fn unfinished(path: &Path) -> PathBuf {
    path.with_added_extension(UNFINISHED)
}

fn files(folder: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().into_string()));
    // A name that is not text is not ours.
    Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
}

fn is_abandoned(file: &Path) -> bool {
    let changed = file.metadata().and_then(|metadata| metadata.modified());
    changed.is_ok_and(|time| time.elapsed().is_ok_and(|since| since > ABANDONED))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Pipe => f.write_str("-"),
            Place::Disk(path) => path.display().fmt(f),
            Place::Storage { bucket, key } => write!(f, "s3://{bucket}/{key}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(argument: &str) -> Place {
        Place::parse(argument.into()).unwrap()
    }

    #[test]
    fn an_address_of_object_storage_names_a_bucket_and_stays_in_it() {
        assert_eq!(place("s3://b/a/c.backup"), Place::Storage { bucket: "b".into(), key: "a/c.backup".into() });
        assert!(
            place("s3://b").is_folder() && place("s3://b/daily/").is_folder() && !place("s3://b/daily").is_folder()
        );
        assert!(Place::parse("s3:///a".into()).is_err() && Place::parse("s3://b/../c".into()).is_err());
    }

    #[test]
    fn only_the_newest_backups_stay_in_a_folder_and_nothing_else_is_touched() {
        let folder = tempfile::tempdir().unwrap();
        let days = ["20260101", "20260102", "20260103", "20260104"];
        let name = |day: &str| format!("rollcall-{day}T000000Z.backup");
        for file in days.map(name).iter().map(String::as_str).chain(["rollcall-mine.backup", "notes"]) {
            fs::write(folder.path().join(file), "").unwrap();
        }
        let interrupted = File::create(folder.path().join("rollcall-20251231T000000Z.backup.part")).unwrap();
        interrupted.set_modified(std::time::SystemTime::now() - 2 * ABANDONED).unwrap();
        File::create(folder.path().join("rollcall-20260105T000000Z.backup.part")).unwrap();

        let place = Place::Disk(folder.path().into());
        // Written by a clock that was wrong.
        place.prune(&place.inside(&name(days[0])), 3).unwrap();
        let mut left = files(folder.path()).unwrap();
        left.sort();
        let [first, _, third, fourth] = days.map(name);
        let running = "rollcall-20260105T000000Z.backup.part".to_owned();
        assert_eq!(left, ["notes".into(), first, third, fourth.clone(), running, "rollcall-mine.backup".into()]);
        assert_eq!(place.newest().unwrap(), place.inside(&fourth));
    }
}
