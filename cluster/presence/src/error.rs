//! The error type of this crate.

use std::io;

/// Why the presence history could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum PresenceError {
    #[error(transparent)]
    Database(Box<redb::Error>),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a row does not decode: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("the data contradicts itself: {0}")]
    Inconsistent(&'static str),
    #[error("it has format {found}, and this version knows formats up to {known}: start a newer version")]
    NewerFormat { found: u32, known: u32 },
    #[error("event {found} was given where {expected} comes next")]
    MissingEvents { expected: u64, found: u64 },
}

impl PresenceError {
    /// Returns whether the stored data is damaged, so that opening the file again would not help.
    pub fn is_damage(&self) -> bool {
        let is_damage =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
        match self {
            Self::Database(error) => match &**error {
                redb::Error::Corrupted(_) | redb::Error::TableDoesNotExist(_) => true,
                redb::Error::Io(error) => is_damage(error),
                _ => false,
            },
            Self::Decode(_) | Self::Inconsistent(_) => true,
            Self::Io(_) | Self::NewerFormat { .. } | Self::MissingEvents { .. } => false,
        }
    }
}

/// Converts each of redb's specific errors through its general one.
macro_rules! from_redb_errors {
    ($($name:ident)*) => {$(
        impl From<redb::$name> for PresenceError {
            fn from(error: redb::$name) -> Self {
                Self::Database(Box::new(error.into()))
            }
        }
    )*};
}

from_redb_errors! { CommitError DatabaseError SetDurabilityError StorageError TableError TransactionError }

pub(crate) type Result<T, E = PresenceError> = std::result::Result<T, E>;
