//! Reads the archive of an EMQX export in memory: `META.hocon`, `cluster.hocon`, and a backup of each table in
//! `mnesia/`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use rollcall_util::text;
use serde_json::{Value, json};

use super::hocon;
use super::term::ErlangTerm;
use super::wildcards::RuleWildcards;
use crate::import::error::ImportError;
use crate::import::source::{self, take_be_number, take_bytes};

/// Maximum size of an archive after decompression.
const MAX_UNPACKED_BYTES: u64 = 4 << 30;

/// An unpacked EMQX data export. Reading a file removes it, so that the unread ones can be reported.
pub struct EmqxExport {
    path: PathBuf,
    /// The contents of `cluster.hocon`.
    pub settings: Value,
    pub wildcards: RuleWildcards,
    /// The unread files, by their paths below the archive's top directory.
    files: BTreeMap<String, Vec<u8>>,
}

impl EmqxExport {
    /// Unpacks the archive at `path`, and checks that it comes from EMQX 5.
    pub fn read(path: &Path) -> Result<Self, ImportError> {
        let file = File::open(path).map_err(|cause| ImportError::input(path.display(), cause))?;
        let invalid_export = |reason: &str| {
            ImportError::input(path.display(), format!("{reason}: give the file of `emqx ctl data export`"))
        };
        let files =
            unpack(file).map_err(|_| invalid_export("this is not a complete .tar.gz with at most 4 GiB in it"))?;
        let mut export =
            EmqxExport { path: path.into(), settings: Value::Null, wildcards: RuleWildcards::of_version(""), files };
        let meta = export.take_hocon("META.hocon")?.ok_or_else(|| invalid_export("there is no META.hocon in it"))?;
        if !meta["version"].as_str().is_some_and(|version| version.starts_with("5.")) {
            return Err(ImportError::input(
                path.display(),
                format!("it is from EMQX {}, not from EMQX 5", meta["version"]),
            ));
        }
        export.wildcards = RuleWildcards::of_version(meta["version"].as_str().unwrap_or_default());
        export.settings = export.take_hocon("cluster.hocon")?.unwrap_or(json!({}));
        Ok(export)
    }

    fn file_error(&self, name: &str, reason: impl std::fmt::Display) -> ImportError {
        ImportError::input(format!("{name} in {}", self.path.display()), reason)
    }

    fn take_hocon(&mut self, name: &str) -> Result<Option<Value>, ImportError> {
        let Some(bytes) = self.files.remove(name) else { return Ok(None) };
        let text = text::decode(&bytes).map_err(|reason| self.file_error(name, reason))?;
        hocon::parse(&source::trim_line_ends(&text)).map(Some).map_err(|reason| self.file_error(name, reason))
    }

    /// Removes a Mnesia table from the export, and calls `read` with the fields of each record. `read` returns `None`
    /// if a record is malformed.
    pub fn for_each_record(
        &mut self,
        table: &str,
        mut read: impl FnMut(&[ErlangTerm]) -> Option<()>,
    ) -> Result<(), ImportError> {
        let name = format!("mnesia/{table}");
        let Some(bytes) = self.files.remove(&name) else { return Ok(()) };
        let records = parse_records(&bytes, table)
            .ok_or_else(|| self.file_error(&name, "this is not a whole backup of Mnesia"))?;
        for (record, number) in records.iter().zip(1..) {
            read(&record.tuple()[1..])
                .ok_or_else(|| self.file_error(&name, format!("record {number} has an unknown form")))?;
        }
        Ok(())
    }

    /// Returns the names of the unread files, except for empty tables.
    pub fn remaining_files(&self) -> impl Iterator<Item = &str> {
        let files = self.files.iter().map(|(name, bytes)| (name.trim_start_matches("mnesia/"), bytes));
        files.filter(|(name, bytes)| parse_records(bytes, name).is_none_or(|all| !all.is_empty())).map(|(name, _)| name)
    }
}

/// Reads all files of a `.tar.gz` archive into memory, by their paths below its top directory.
fn unpack(file: File) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut archive = tar::Archive::new(GzDecoder::new(file).take(MAX_UNPACKED_BYTES));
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
    // Read to the end, because that is where gzip's checksum is verified.
    let mut rest = archive.into_inner();
    io::copy(&mut rest, &mut io::sink())?;
    if rest.limit() == 0 { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(files) }
}

/// Parses a Mnesia backup into its records, or returns `None` if it is malformed.
///
/// A backup is a `disk_log` of terms: a header, the schema, and then `{Table, Key, …}` for each record. A record that
/// changed during the backup appears again, after a `{Table, Key}` that deletes it.
fn parse_records(bytes: &[u8], table: &str) -> Option<Vec<ErlangTerm>> {
    const DISK_LOG_MAGIC: [u8; 4] = [1, 2, 3, 4];
    const ITEM_MAGIC: &[u8] = b"bWLA";
    /// From this size on, an item's header includes an MD5 of its size.
    const MIN_CHECKSUMMED_ITEM_BYTES: usize = 65_528;
    let mut rest = bytes.strip_prefix(&DISK_LOG_MAGIC)?.get(4..)?;
    let mut records = BTreeMap::new();
    while !rest.is_empty() {
        let size = take_be_number(&mut rest, 4)?;
        rest = rest.strip_prefix(ITEM_MAGIC)?.get(if size >= MIN_CHECKSUMMED_ITEM_BYTES { 16 } else { 0 }..)?;
        let term = ErlangTerm::decode(take_bytes(&mut rest, size)?)?;
        match term.tuple() {
            [name, ..] if ["log_header", "schema"].contains(&name.atom()) => {}
            [name, key] if name.atom() == table => _ = records.remove(key),
            [name, key, ..] if name.atom() == table => _ = records.insert(key.clone(), term),
            _ => return None,
        }
    }
    Some(records.into_values().collect())
}
