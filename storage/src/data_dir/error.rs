//! The identity that a data directory must match, and the errors of opening one.

use std::io;
use std::path::PathBuf;

/// The names of the cluster and the node that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDirIdentity {
    /// The cluster's name: 1 to 255 bytes without control characters.
    pub cluster: String,
    /// The node's name: 1 to 255 bytes without control characters.
    pub node: String,
}

/// An error opening a data directory. Its data was not changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{path}: {source}; check that the data directory is there and writable", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Another process holds the lock. `holder` is empty, or names that process in parentheses.
    #[error("the data directory {path} is in use by another process{holder}; stop that one, or use another directory", path = .path.display())]
    InUse { path: PathBuf, holder: String },
    /// The directory has no meta file, but contains `file`.
    #[error(
        "{path} is not empty and no data directory of Rollcall (it holds {file}); name an empty or a new directory",
        path = .path.display()
    )]
    ForeignFiles { path: PathBuf, file: String },
    #[error(
        "{path} belongs to cluster {found:?}, not {expected:?}; correct the cluster's name, or name another directory",
        path = .path.display()
    )]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error(
        "{path} belongs to node {found:?}, not {expected:?}; correct the node's name, or name another directory",
        path = .path.display()
    )]
    OtherNode { path: PathBuf, found: String, expected: String },
    #[error(
        "{path} has data format {found}, this program knows formats up to {known}; start the newer program",
        path = .path.display()
    )]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    /// The meta file is corrupt.
    #[error("{path} is damaged; restore this node from a backup, or let it rejoin with an empty directory", path = .path.display())]
    Damaged { path: PathBuf },
    /// An existing data directory was expected, but there is no meta file.
    #[error("{path} is not a node's data directory; correct node.data_dir", path = .path.display())]
    Missing { path: PathBuf },
    /// An empty directory was expected, but it holds a node's data.
    #[error("{path} holds a node's data already; empty it, or name another directory", path = .path.display())]
    Occupied { path: PathBuf },
    #[error("the {kind} name {name:?} must have 1 to 255 bytes and no control characters")]
    InvalidName { kind: &'static str, name: String },
}
