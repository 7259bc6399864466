//! Injects disk faults into processes under test.
//!
//! - [`PowerCut`] discards changes that were not synced.
//! - [`FaultyDisk`] makes writes and syncs fail, slow down or hang.
//! - [`SmallDisk`] provides a disk that fills up quickly.
//! - [`damage`] flips bits in files, truncates them, or rolls them back.
//!
//! The first two preload a library that is compiled from C at run time, which needs `cc`.

pub mod damage;
mod faulty;
mod power;
mod small;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use faulty::{DiskOperation, FaultyDisk, InjectedErrno};
pub use power::{DiscardedChanges, PowerCut};
pub use small::SmallDisk;

/// Compiles C `source` into `{name}.so` next to the running program, and returns its path.
pub(crate) fn compile_shared_library(name: &str, source: &str) -> PathBuf {
    let program = std::env::current_exe().expect("failed to locate the running program");
    let dir = program.parent().expect("the running program has no parent directory");
    let temp_path = |extension: &str| dir.join(format!("{name}-{}.{extension}", std::process::id()));
    let source_path = temp_path("c");
    let compiled = temp_path("so");
    let library = dir.join(format!("{name}.so"));
    fs::write(&source_path, source).expect("failed to write the C source");
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu11", "-Wall", "-Wextra", "-Werror", "-O1", "-shared", "-fPIC", "-o"]);
    let status =
        compiler.arg(&compiled).arg(&source_path).status().expect("failed to run cc; is a C compiler installed?");
    assert!(status.success(), "{name}.c does not compile");
    fs::remove_file(source_path).expect("failed to remove the C source");
    // Replace the library atomically, because another process may have loaded the old one.
    fs::rename(compiled, &library).expect("failed to install the compiled library");
    library
}

pub(crate) fn path_to_string(path: &Path) -> String {
    path.to_str().expect("the path is not UTF-8").to_owned()
}
