//! The files that hold the bodies of one Raft group, and the ways to read and extend them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::ops::{Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::file::{BodyTable, TRAILER_BYTES, UnfinishedFile, WritePace, read_unverified_body};
use super::salvage::find_bodies;
use super::{BodyFile, BodyFileStore};
use crate::disk::{is_unreadable_content, sync_dir};

/// How a snapshot refers to a body file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyFileRef {
    /// The group's bodies from this id up to the next file's are in this file.
    pub first_body: u64,
    pub id: u64,
    pub size_bytes: u64,
}

/// The durable files of one group, each for a range of body ids. Cloning it is cheap, and a clone keeps its files from
/// being deleted.
#[derive(Clone, Debug)]
pub struct BodyFileSet {
    store: BodyFileStore,
    /// The files, by the first body id of their range.
    files: Arc<BTreeMap<u64, Arc<BodyFile>>>,
    /// The total size of the files' records and table entries.
    content_bytes: u64,
}

impl BodyFileSet {
    pub(super) fn new(store: BodyFileStore, files: BTreeMap<u64, Arc<BodyFile>>) -> BodyFileSet {
        let content_bytes = files.values().map(|file| file.content_bytes()).sum();
        BodyFileSet { store, files: Arc::new(files), content_bytes }
    }

    /// Returns the size of all bodies in the files, whether they are still needed or not, each with its overhead.
    pub fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    /// Returns the list for a snapshot.
    pub fn to_refs(&self) -> Vec<BodyFileRef> {
        let to_ref = |(first_body, file): (&u64, &Arc<BodyFile>)| BodyFileRef {
            first_body: *first_body,
            id: file.id,
            size_bytes: file.size_bytes(),
        };
        self.files.iter().map(to_ref).collect()
    }

    /// Iterates in order over the files, each with its range of body ids. The last range ends at `end`.
    pub fn ranges(&self, end: u64) -> impl Iterator<Item = (Range<u64>, &BodyFile)> {
        let ends = self.files.keys().skip(1).copied().chain([end]);
        self.files.iter().zip(ends).map(|((first_body, file), end)| (*first_body..end, &**file))
    }

    /// Removes the files whose ranges begin within `bodies`.
    pub fn remove(&mut self, bodies: impl RangeBounds<u64>) {
        for (_, file) in Arc::make_mut(&mut self.files).extract_if(bodies, |_, _| true) {
            self.content_bytes -= file.content_bytes();
        }
    }

    /// Reads one body, through the index.
    ///
    /// # Errors
    /// `NotFound` if no file covers its id. `InvalidData` if that file is damaged or lacks it, which marks the file.
    pub fn read(&self, body: u64) -> io::Result<Bytes> {
        self.store.read(self.file_of(body)?, body)
    }

    /// Returns those of the bodies `wanted` that are intact in a file whose table is unreadable. They are given by id and
    /// size, and must all be in the range of one file. `is_valid` must reject bytes that cannot be a body.
    ///
    /// # Errors
    /// If the file cannot be read for another reason than damage.
    pub fn salvage(
        &self,
        wanted: &BTreeMap<u64, usize>,
        is_valid: impl Fn(Bytes) -> bool,
    ) -> io::Result<Vec<(u64, Bytes)>> {
        let Some((first, _)) = wanted.first_key_value() else { return Ok(Vec::new()) };
        let file = self.file_of(*first)?;
        match file.open_with_table() {
            Ok(_) => return Ok(Vec::new()),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
            Err(error) => return Err(error),
        }
        let mut content = Vec::new();
        // What comes before a bad sector is still worth searching.
        match File::open(&file.path).and_then(|opened| opened.take(file.size_bytes()).read_to_end(&mut content)) {
            Err(error) if !is_unreadable_content(&error) => return Err(error),
            Ok(_) | Err(_) => {}
        }
        Ok(find_bodies(&content.into(), file.id, wanted.iter().map(|(id, len)| (*id, *len)), is_valid))
    }

    /// Reads all files from the disk, and verifies every checksum.
    ///
    /// # Errors
    /// `InvalidData` if one is damaged, which marks that file.
    pub fn verify(&self) -> io::Result<()> {
        // A file that is known to be damaged comes first, so that a retry fails quickly.
        let known = self.files.values().filter(|file| file.is_damaged());
        known.chain(self.files.values()).try_for_each(|file| file.verify().map(drop))
    }

    /// Returns a reader for many bodies in ascending order.
    pub fn reader(&self) -> BodyFileReader {
        BodyFileReader { set: self.clone(), current: None }
    }

    /// Returns a writer that adds files of at most `max_file_bytes` to a copy of this set. A larger body gets its own.
    pub fn writer(&self, max_file_bytes: u64) -> BodyFileWriter {
        BodyFileWriter {
            set: self.clone(),
            max_file_bytes,
            pace: WritePace::default(),
            current: None,
            has_written: false,
        }
    }

    fn file_of(&self, body: u64) -> io::Result<&Arc<BodyFile>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("message {body} is in no file"));
        self.files.range(..=body).next_back().map(|(_, file)| file).ok_or_else(missing)
    }
}

impl BodyFile {
    /// Returns the size of the bodies, each with its overhead.
    pub fn content_bytes(&self) -> u64 {
        self.size_bytes().saturating_sub(TRAILER_BYTES as u64)
    }
}

/// Reads bodies without the index, by keeping the table of the current file in memory.
#[derive(Debug)]
pub struct BodyFileReader {
    set: BodyFileSet,
    /// The id of the file that was read last, with its descriptor and table.
    current: Option<(u64, File, BodyTable)>,
}

impl BodyFileReader {
    /// Reads a body that must be in the set.
    ///
    /// # Errors
    /// As [`BodyFileSet::read`].
    pub fn read(&mut self, body: u64) -> io::Result<Bytes> {
        let (file, opened, table) = self.open_file_of(body)?;
        file.read_listed(opened, table, body)
    }

    /// Returns what the file has in the place of a body, even if that fails its checksum.
    pub fn read_unverified(&mut self, body: u64) -> Option<Bytes> {
        let (_, opened, table) = self.open_file_of(body).ok()?;
        read_unverified_body(opened, table.find(body)?)
    }

    /// Returns whether the set has a body with this id and content, in a file that is not known to be damaged.
    ///
    /// # Errors
    /// As [`BodyFileSet::read`], if this call finds the damage.
    pub fn contains(&mut self, body: u64, bytes: &[u8]) -> io::Result<bool> {
        if !self.set.file_of(body).is_ok_and(|file| !file.is_damaged()) {
            return Ok(false);
        }
        let (file, opened, table) = self.open_file_of(body)?;
        Ok(table.find(body).is_some() && file.read_listed(opened, table, body)? == bytes)
    }

    fn open_file_of(&mut self, body: u64) -> io::Result<(&BodyFile, &File, &BodyTable)> {
        let file = self.set.file_of(body)?;
        let current = match self.current.take() {
            Some(current) if current.0 == file.id => current,
            Some(_) | None => file.open_with_table().map(|(opened, table)| (file.id, opened, table))?,
        };
        let (_, opened, table) = self.current.insert(current);
        Ok((file, opened, table))
    }
}

/// Writes bodies to new files. If it is dropped unfinished, they become unused.
#[derive(Debug)]
pub struct BodyFileWriter {
    set: BodyFileSet,
    max_file_bytes: u64,
    pace: WritePace,
    /// The file that is being written, with the id of its first body.
    current: Option<(u64, Arc<BodyFile>, UnfinishedFile)>,
    has_written: bool,
}

impl BodyFileWriter {
    /// Changes the pace for the bodies that follow.
    pub fn set_pace(&mut self, pace: WritePace) {
        self.pace = pace;
    }

    /// Appends a body. Ids must ascend, and no file of the set may begin between the first and the last.
    ///
    /// # Errors
    /// If the disk fails. The writer must then be dropped.
    pub fn append(&mut self, body: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some((_, _, unfinished)) = &mut self.current
            && unfinished.has_room_for(bytes.len(), self.max_file_bytes)
        {
            return unfinished.append(body, bytes, self.pace);
        }
        self.finish_file()?;
        let file = self.set.store.new_file();
        let mut unfinished = UnfinishedFile::create(&file.path, file.id)?;
        unfinished.append(body, bytes, self.pace)?;
        self.current = Some((body, file, unfinished));
        self.has_written = true;
        Ok(())
    }

    /// Makes the new files and their names durable, and returns the set that includes them.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn finish(mut self) -> io::Result<BodyFileSet> {
        self.finish_file()?;
        if self.has_written {
            sync_dir(&self.set.store.0.dir)?;
        }
        Ok(self.set)
    }

    fn finish_file(&mut self) -> io::Result<()> {
        let Some((first_body, file, unfinished)) = self.current.take() else { return Ok(()) };
        file.size_bytes.store(unfinished.finish()?, Ordering::Relaxed);
        self.set.content_bytes += file.content_bytes();
        Arc::make_mut(&mut self.set.files).insert(first_body, file);
        Ok(())
    }
}
