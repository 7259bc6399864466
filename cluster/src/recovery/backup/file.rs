//! Writes and reads the records of a backup file.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use rollcall_schema::backup::{BackupHeader, BackupRecord, backup_record::Kind};
use rollcall_storage::{BackupError, BackupReader, BackupWriter};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// How long the receiver may stall before the backup is aborted and the frozen states are released.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The most that is passed to the receiver at once.
const MAX_PIECE_BYTES: usize = 128 << 10;

/// Frames the records of a backup and sends them to a channel.
pub(super) struct BackupOutput {
    writer: BackupWriter,
    sender: mpsc::Sender<Bytes>,
    bytes_sent: u64,
    /// Whether the last record was sent only in part.
    is_broken: bool,
}

impl BackupOutput {
    pub(super) fn new(sender: mpsc::Sender<Bytes>) -> Self {
        BackupOutput { writer: BackupWriter::default(), sender, bytes_sent: 0, is_broken: false }
    }

    pub(super) fn bytes_sent(&self) -> u64 {
        self.bytes_sent
    }

    pub(super) async fn write_record(&mut self, kind: Kind) -> io::Result<()> {
        let mut bytes = self.writer.encode_record(&BackupRecord { kind: Some(kind) }.encode_to_vec());
        self.bytes_sent += bytes.len() as u64;
        let receiver_closed = || io::Error::other("the receiver has disconnected or stalled");
        // The timeout applies to each piece, so that a large record needs no faster line than a small one.
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(MAX_PIECE_BYTES));
            let sent = timeout(SEND_TIMEOUT, self.sender.send(piece)).await;
            if !matches!(sent, Ok(Ok(()))) {
                self.is_broken = true;
                return Err(receiver_closed());
            }
        }
        Ok(())
    }

    /// Ends the file with the reason why it is incomplete, unless the receiver has stopped reading.
    pub(super) async fn abort(mut self, reason: String) {
        if !self.is_broken {
            // This fails only if the receiver is gone, and then nobody needs the reason.
            let _ = self.write_record(Kind::Failed(reason)).await;
        }
    }
}

/// Why a backup file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupReadError {
    #[error(transparent)]
    File(#[from] BackupError),
    #[error("the cluster aborted it: {0}")]
    Aborted(String),
    #[error(
        "it has a record that this version does not know: use the program of the version that wrote it, or a newer one"
    )]
    UnknownRecord,
}

/// Reads the records of a backup file. Each record is verified before it is returned.
pub struct BackupRecords<R> {
    reader: BackupReader<R>,
    header: BackupHeader,
}

impl<R: Read> BackupRecords<R> {
    /// Starts to read a backup, and reads its header.
    ///
    /// # Errors
    /// [`BackupReadError`] if the input is not a backup that this version can read.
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

    /// Returns the next record, or `None` at the end of a complete file.
    ///
    /// # Errors
    /// [`BackupReadError`] if the file is truncated, corrupt or was aborted.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_receiver_without_progress_times_out() {
        let large_record = || Kind::State(vec![0; 10 * MAX_PIECE_BYTES].into());
        let (sender, mut pieces) = mpsc::channel(1);
        let mut output = BackupOutput::new(sender);
        let read_slowly = async {
            loop {
                tokio::time::sleep(SEND_TIMEOUT / 2).await;
                pieces.recv().await;
            }
        };
        tokio::select! {
            written = output.write_record(large_record()) => written.unwrap(),
            () = read_slowly => {}
        }
        output.write_record(large_record()).await.unwrap_err();
    }
}
