//! The `rollcall` binary under test, and the files of the repository.

pub use rollcall_harness::binary::{profile_dir, rollcall_binary};
pub use rollcall_harness::repository::{all_files, read_source, rust_files, workspace_root};
