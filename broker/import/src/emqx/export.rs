//! The archive of an export: `META.hocon`, `cluster.hocon`, and a backup of each table in `mnesia/`. Nothing is unpacked to
//! the disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use rollcall_util::text;
use serde_json::{Value, json};

use super::{hocon, term::Term};
use crate::error::Error;
use crate::source::{self, number, take};

/// Bytes of an archive when it is unpacked.
const LARGEST: u64 = 4 << 30;

pub struct Export {
    path: PathBuf,
    pub settings: Value,
    /// The files that nobody has taken yet, by their paths below the archive's folder.
    files: BTreeMap<String, Vec<u8>>,
}

impl Export {
    pub fn read(path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(|cause| Error::at(path.display(), cause))?;
        let wrong = |why: &str| Error::at(path.display(), format!("{why}: give the file of `emqx ctl data export`"));
        let files = unpack(file).map_err(|_| wrong("this is not a complete .tar.gz with at most 4 GiB in it"))?;
        let mut export = Export { path: path.into(), settings: Value::Null, files };
        let meta = export.hocon("META.hocon")?.ok_or_else(|| wrong("there is no META.hocon in it"))?;
        if !meta["version"].as_str().is_some_and(|version| version.starts_with("5.")) {
            return Err(Error::at(path.display(), format!("it is from EMQX {}, not from EMQX 5", meta["version"])));
        }
        export.settings = export.hocon("cluster.hocon")?.unwrap_or(json!({}));
        Ok(export)
    }

    fn wrong(&self, name: &str, why: impl std::fmt::Display) -> Error {
        Error::at(format!("{name} in {}", self.path.display()), why)
    }

    fn hocon(&mut self, name: &str) -> Result<Option<Value>, Error> {
        let Some(bytes) = self.files.remove(name) else { return Ok(None) };
        let text = text::decoded(&bytes).map_err(|why| self.wrong(name, why))?;
        hocon::parse(&source::tidy(&text)).map(Some).map_err(|why| self.wrong(name, why))
    }

    /// Takes a table, and gives the fields of each record to `read`, which returns `None` if they have an unknown form.
    pub fn each(&mut self, table: &str, mut read: impl FnMut(&[Term]) -> Option<()>) -> Result<(), Error> {
        let name = format!("mnesia/{table}");
        let Some(bytes) = self.files.remove(&name) else { return Ok(()) };
        let records =
            records(&bytes, table).ok_or_else(|| self.wrong(&name, "this is not a whole backup of Mnesia"))?;
        for (record, number) in records.iter().zip(1..) {
            read(&record.tuple()[1..])
                .ok_or_else(|| self.wrong(&name, format!("record {number} has an unknown form")))?;
        }
        Ok(())
    }

    /// The names of the files that nobody has taken, except for empty tables.
    pub fn remaining(&self) -> impl Iterator<Item = &str> {
        let files = self.files.iter().map(|(name, bytes)| (name.trim_start_matches("mnesia/"), bytes));
        files.filter(|(name, bytes)| records(bytes, name).is_none_or(|all| !all.is_empty())).map(|(name, _)| name)
    }
}

fn unpack(file: File) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut archive = tar::Archive::new(GzDecoder::new(file).take(LARGEST));
    let mut files = BTreeMap::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let path = entry.path()?.display().to_string();
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            files.insert(path.trim_start_matches("./").split_once('/').unwrap_or(("", &path)).1.to_owned(), bytes);
        }
    }
    // The checksum comes last.
    let mut rest = archive.into_inner();
    io::copy(&mut rest, &mut io::sink())?;
    if rest.limit() == 0 { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(files) }
}

/// A backup is a `disk_log` of terms: a header, the schema, and then `{Table, Key, …}` for each record. A record that was
/// changed during the backup comes again, after `{Table, Key}`, which removes it.
fn records(bytes: &[u8], table: &str) -> Option<Vec<Term>> {
    const LOG: [u8; 4] = [1, 2, 3, 4];
    const ITEM: &[u8] = b"bWLA";
    /// From this size on, an item has an MD5 of its size.
    const LARGE: usize = 65_528;
    let mut rest = bytes.strip_prefix(&LOG)?.get(4..)?;
    let mut records = BTreeMap::new();
    while !rest.is_empty() {
        let size = number(&mut rest, 4)?;
        rest = rest.strip_prefix(ITEM)?.get(if size >= LARGE { 16 } else { 0 }..)?;
        let term = Term::decode(take(&mut rest, size)?)?;
        match term.tuple() {
            [name, ..] if ["log_header", "schema"].contains(&name.atom()) => {}
            [name, key] if name.atom() == table => _ = records.remove(key),
            [name, key, ..] if name.atom() == table => _ = records.insert(key.clone(), term),
            _ => return None,
        }
    }
    Some(records.into_values().collect())
}
