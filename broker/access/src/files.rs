//! Users and permissions from files (`users_file` and `acl_file`, of `access` or of one listener).
//!
//! Each node watches its own copy, but clients are judged by what the registry holds: the node that sees a change first
//! puts the whole content there, as one entry. So all nodes change together, and never to half a file.
//!
//! - `id`: which file it is; `source`: one file on the disk; `content`: what it says
//! - `stored`: what the registry holds, and which file may replace that
//! - `watch`: brings the one to the other; `current`: what is in force on this node

mod content;
pub(super) mod current;
mod id;
mod source;
pub(super) mod stored;
mod watch;

pub(super) use id::PolicyFile;
pub use stored::file_warnings;
pub use watch::{AccessFileError, AccessFileWatcher, check_files, withdraw_unconfigured};
