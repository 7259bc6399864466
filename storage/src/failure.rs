//! A log that has failed stays failed: what the disk holds is unknown until a restart reads it back.

use std::io;

/// Why a log failed; every operation after that fails with the same words.
#[derive(Clone, Debug)]
pub(crate) struct LogFailure {
    kind: io::ErrorKind,
    message: String,
}

impl LogFailure {
    pub(crate) fn new(log: &str, operation: &str, error: &io::Error) -> LogFailure {
        let message = format!(
            "the {log} failed while {operation} ({error}) and takes no more writes; check the disk, then restart the node"
        );
        LogFailure { kind: error.kind(), message }
    }

    /// Why, as told to those who watch the log.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn to_error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

pub(crate) fn invalid_input(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}
