//! Disks that fail, by libraries preloaded into the processes under test, compiled here from C (that needs a compiler, `cc`), and
//! disks that fill.
//!
//! - [`PowerCut`]: what was not synced can be lost
//! - [`FaultyDisk`]: writes and syncs can be made to fail
//! - [`SmallDisk`]: there is little room
//! - [`damage`]: files lose a bit, their end, or their recent past

pub mod damage;
mod power;
mod small;
mod faulty;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use power::{DiscardedChanges, PowerCut};
pub use small::SmallDisk;
pub use faulty::{InjectedErrno, DiskOperation, FaultyDisk};

/// A library of that name, beside the running program.
pub(crate) fn compile_shared_library(name: &str, source: &str) -> PathBuf {
    let program = std::env::current_exe().expect("a running program has a path");
    let dir = program.parent().expect("a program lies in a folder");
    let temp_path = |extension: &str| dir.join(format!("{name}-{}.{extension}", std::process::id()));
    let source_path = temp_path("c");
    let compiled = temp_path("so");
    let library = dir.join(format!("{name}.so"));
    fs::write(&source_path, source).expect("the code can be written");
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu11", "-Wall", "-Wextra", "-Werror", "-O1", "-shared", "-fPIC", "-o"]);
    let status = compiler.arg(&compiled).arg(&source_path).status().expect("a C compiler, cc, is installed");
    assert!(status.success(), "{name}.c does not compile");
    fs::remove_file(source_path).expect("the code is ours");
    // Another process may be using the one that is there.
    fs::rename(compiled, &library).expect("the compiled library can be put in place");
    library
}

pub(crate) fn path_to_string(path: &Path) -> String {
    path.to_str().expect("the paths of tests are UTF-8").to_owned()
}
