//! A backup's records, on their way into its file and out of it.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::schema::backup::{BackupHeader, BackupRecord, backup_record::Kind};
use rollcall_storage::{BackupError, BackupReader, BackupWriter};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Whoever takes nothing for so long is gone: the groups' states are not kept for it.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Where the records go.
pub(super) struct BackupOutput {
    writer: BackupWriter,
    sender: mpsc::Sender<Bytes>,
    bytes_sent: u64,
}

impl BackupOutput {
    pub(super) fn new(sender: mpsc::Sender<Bytes>) -> Self {
        BackupOutput { writer: BackupWriter::default(), sender, bytes_sent: 0 }
    }

    /// How many have been sent.
    pub(super) fn bytes_sent(&self) -> u64 {
        self.bytes_sent
    }

    pub(super) async fn write_record(&mut self, kind: Kind) -> io::Result<()> {
        let bytes = self.writer.encode_record(&BackupRecord { kind: Some(kind) }.encode_to_vec());
        self.bytes_sent += bytes.len() as u64;
        let receiver_closed = || io::Error::other("whoever asked for it takes no more");
        timeout(SEND_TIMEOUT, self.sender.send(bytes)).await.map_err(|_| receiver_closed())?.map_err(|_| receiver_closed())
    }
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupReadError {
    #[error(transparent)]
    File(#[from] BackupError),
    #[error("the cluster broke it off: {0}")]
    Aborted(String),
    #[error(
        "it has a record that this version does not know: use the program of the version that wrote it, or a newer one"
    )]
    UnknownRecord,
}

/// A backup as it is read: each record is checked before it is given out.
pub struct BackupRecords<R> {
    reader: BackupReader<R>,
    header: BackupHeader,
}

impl<R: Read> BackupRecords<R> {
    /// # Errors
    /// [`BackupReadError`]
    pub fn open(input: R) -> Result<Self, BackupReadError> {
        let mut reader = BackupReader::new(input)?;
        match read_record(&mut reader)? {
            Kind::Header(header) => Ok(BackupRecords { reader, header }),
            _ => Err(BackupReadError::UnknownRecord),
        }
    }

    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// The next one; `None` at the end of a complete file.
    ///
    /// # Errors
    /// [`BackupReadError`]
    pub fn read(&mut self) -> Result<Option<Kind>, BackupReadError> {
        match read_record(&mut self.reader)? {
            Kind::End(_) => {
                self.reader.expect_eof()?;
                Ok(None)
            }
            kind => Ok(Some(kind)),
        }
    }
}

fn read_record<R: Read>(reader: &mut BackupReader<R>) -> Result<Kind, BackupReadError> {
    let record = BackupRecord::decode(reader.read_record()?).map_err(|_| BackupReadError::UnknownRecord)?;
    match record.kind.ok_or(BackupReadError::UnknownRecord)? {
        Kind::Failed(reason) => Err(BackupReadError::Aborted(reason)),
        kind => Ok(kind),
    }
}
