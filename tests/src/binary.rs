//! The `rollcall` binary under test, and the files of the repository.

pub use rollcall_harness::binary::{profile_dir, rollcall};
pub use rollcall_harness::repository::{files, source, sources, workspace};
