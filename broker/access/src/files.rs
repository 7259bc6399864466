//! Users and policies from files (`users_file` and `acl_file`, under `access` or under one listener).
//!
//! Each node watches its own copy of a file, but clients are checked against the copy in the registry. The node that
//! first sees a change stores the whole content there as one entry. So all nodes switch together, and never to a partly
//! written file.
//!
//! - `id`: identifies a file by its configuration key
//! - `source`: polls one file on disk; `content`: parses it
//! - `stored`: the copy in the registry, and which file may replace it
//! - `synced`: copies changes from disk to the registry, also for `sinks.file`; `watch`: runs that for access files
//! - `current`: the users and policies that are in effect on this node

mod content;
pub(super) mod current;
mod id;
mod removed_users;
mod source;
pub(super) mod stored;
mod synced;
mod watch;

pub use content::{FileContent, FileContentError};
pub(super) use id::PolicyFile;
pub use stored::{copy_warnings, file_warnings};
pub use synced::{FileSharing, SyncedFile, withdraw_file};
pub use watch::{AccessFileError, AccessFileWatcher, check_files, withdraw_unconfigured};
