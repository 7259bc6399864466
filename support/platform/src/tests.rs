//! Tests that run against both implementations, and tests of what only Linux provides.

use std::io::{Read as _, Seek as _, Write as _};

macro_rules! common_tests {
    ($implementation:ident) => {
        mod $implementation {
            use super::*;
            use crate::$implementation as platform;

            #[test]
            fn clock_advances_monotonically() {
                let start = platform::time_since_boot();
                let later = std::iter::repeat_with(platform::time_since_boot).find(|now| *now != start).unwrap();
                assert!(later > start);
            }

            #[test]
            fn preallocation_appends_zeros_and_never_shortens() {
                let mut file = tempfile::tempfile().unwrap();
                file.write_all(b"log").unwrap();
                platform::preallocate(&file, 8).unwrap();
                platform::preallocate(&file, 2).unwrap();
                let mut content = Vec::new();
                file.rewind().unwrap();
                file.read_to_end(&mut content).unwrap();
                assert_eq!(content, b"log\0\0\0\0\0");
            }

            #[test]
            fn closed_file_is_not_being_written() {
                let dir = tempfile::tempdir().unwrap();
                let path = dir.path().join("users");
                std::fs::write(&path, "a").unwrap();
                let mut watcher = platform::WriteWatcher::default();
                watcher.watch(&path);
                std::fs::write(&path, "b").unwrap();
                assert!(!watcher.is_being_written());
            }
        }
    };
}

common_tests!(portable);
#[cfg(target_os = "linux")]
common_tests!(linux);

#[cfg(target_os = "linux")]
#[test]
fn linux_detects_an_unfinished_write() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let mut watcher = crate::linux::WriteWatcher::default();
    watcher.watch(file.path());
    file.write_all(b"first line").unwrap();
    assert!(watcher.is_being_written());
}

#[cfg(target_os = "linux")]
#[test]
fn linux_reports_memory() {
    let status = crate::linux::process_status();
    assert!(status.anonymous_bytes > Some(0) && status.resident_bytes >= status.anonymous_bytes, "{status:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn memory_limit_is_the_lowest_of_the_cgroups_and_the_machine() {
    let limit_with = |cgroups: &str, files: &[(&str, &str)]| {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/meminfo", "MemTotal:       1 kB");
        write("proc/self/cgroup", cgroups);
        files.iter().for_each(|(path, text)| write(&format!("sys/fs/cgroup/{path}"), text));
        crate::linux::memory_limit_below(root.path()).unwrap()
    };
    assert_eq!(limit_with("0::/", &[("memory.max", "max")]), 1_024);
    assert_eq!(limit_with("0::/", &[("memory.max", "500"), ("memory.high", "400")]), 400);
    assert_eq!(limit_with("0::/pod/app", &[("pod/memory.max", "300"), ("pod/app/memory.max", "max")]), 300);
    assert_eq!(limit_with("4:memory:/a\n0::/", &[("memory/a/memory.limit_in_bytes", "9223372036854771712")]), 1_024);
    assert_eq!(limit_with("5:cpu:/\n4:memory:/docker/1", &[("memory/memory.limit_in_bytes", "200")]), 200);
}
