//! The permanent failure state of a log. After a disk error, the contents of the files are unknown until a restart
//! reads them back.

use std::io;

/// The error that made a log fail. Every later operation returns the same error.
#[derive(Clone, Debug)]
pub(crate) struct LogFailure {
    kind: io::ErrorKind,
    message: String,
}

impl LogFailure {
    /// Describes an `error` that the component `log` met during `operation`, such as "syncing".
    pub(crate) fn new(log: &str, operation: &str, error: &io::Error) -> LogFailure {
        let message = format!(
            "the {log} failed while {operation} ({error}) and takes no more writes; check the disk, then restart the node"
        );
        LogFailure { kind: error.kind(), message }
    }

    /// Returns the text that is passed to failure callbacks.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn to_error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

/// Returns an `InvalidInput` error, for a caller's mistake that does not make the log fail.
pub(crate) fn invalid_input(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}
