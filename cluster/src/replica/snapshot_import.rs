//! Stores a self-contained snapshot from a leader with its message bodies in files.

use std::io::{self, Write};

use rollcall_state::inbox::{BodyDetacher, BodySink};
use rollcall_storage::{BodyFileReader, BodyFileSet, BodyFileWriter, SnapshotWriter, StoredSnapshot};

/// Takes the stream of a snapshot. Nothing of it is used unless [`Self::finish`] succeeds.
pub(crate) enum SnapshotImport {
    /// The roster's, which is stored as it comes.
    Whole(Box<SnapshotWriter>),
    /// A shard's, whose message bodies go to files.
    Detaching(Box<BodyDetacher<SnapshotWriter, BodyImport>>),
}

impl SnapshotImport {
    pub(crate) fn new(writer: SnapshotWriter, bodies: Option<BodyImport>) -> SnapshotImport {
        match bodies {
            Some(bodies) => SnapshotImport::Detaching(Box::new(BodyDetacher::new(writer, bodies))),
            None => SnapshotImport::Whole(Box::new(writer)),
        }
    }

    /// Makes the snapshot durable, like [`SnapshotWriter::finish`].
    pub(crate) fn finish(self, index: u64, meta: &[u8]) -> io::Result<StoredSnapshot> {
        match self {
            SnapshotImport::Whole(writer) => writer.finish(index, meta),
            SnapshotImport::Detaching(detacher) => {
                let (mut writer, bodies) = detacher.finish()?;
                writer.refer_to(bodies.finish()?);
                writer.finish(index, meta)
            }
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match self {
            SnapshotImport::Whole(writer) => writer,
            SnapshotImport::Detaching(detacher) => detacher,
        }
    }
}

impl Write for SnapshotImport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}

/// Writes the bodies of a snapshot to files, except for those that the replica has already.
///
/// A replica that has fallen behind has the oldest bodies, and lacks all from some id on. Each body is compared before its
/// file is reused, so the result is right whatever the replica had. Finding damage fails the import, because the
/// space for it was granted on the assumption that the file could be reused.
pub(crate) struct BodyImport {
    existing: BodyFileSet,
    existing_reader: BodyFileReader,
    /// The bodies below this id are in the existing files.
    end_of_reused: u64,
    max_file_bytes: u64,
    /// `None` until the first body that the existing files lack.
    writer: Option<BodyFileWriter>,
}

impl BodyImport {
    pub(crate) fn new(existing: BodyFileSet, max_file_bytes: u64) -> BodyImport {
        BodyImport { existing_reader: existing.reader(), existing, end_of_reused: 0, max_file_bytes, writer: None }
    }

    fn take_writer(&mut self) -> BodyFileWriter {
        self.writer.take().unwrap_or_else(|| {
            self.existing.remove(self.end_of_reused..);
            self.existing.writer(self.max_file_bytes)
        })
    }

    fn finish(mut self) -> io::Result<BodyFileSet> {
        self.take_writer().finish()
    }
}

impl BodySink for BodyImport {
    fn store(&mut self, id: u64, body: &[u8]) -> io::Result<()> {
        if self.writer.is_none() && self.existing_reader.contains(id, body)? {
            self.end_of_reused = id + 1;
            return Ok(());
        }
        let writer = self.take_writer();
        self.writer.insert(writer).append(id, body)
    }
}
