//! The power-cut layer discards exactly the unsynced writes, and everything that the storage acknowledges survives it.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use bytes::Bytes;
use rollcall_chaos::disk::{DiscardedChanges, PowerCut};
use rollcall_storage::{EventLog, EventLogOptions, RaftLog, RaftLogOptions, SnapshotStore};
use rustix::process::{Signal, getpid, kill_process};
use tempfile::TempDir;

/// Selects the script that this test binary runs when it is started as a child process.
const SCRIPT_ENV_VAR: &str = "POWERCUT_TEST_SCRIPT";
const DIR_ENV_VAR: &str = "POWERCUT_TEST_FOLDER";
/// The test that a child process is started with. It calls [`run_script_if_child`] first.
const CHILD_ENTRY_TEST: &str = "process_without_layer_is_unaffected";

/// In a child process, runs its script and then dies by SIGKILL. Otherwise does nothing.
fn run_script_if_child() {
    let Some(script) = std::env::var_os(SCRIPT_ENV_VAR) else { return };
    let dir_variable = std::env::var_os(DIR_ENV_VAR).expect("missing directory variable");
    let dir = Path::new(&dir_variable);
    match script.to_str() {
        Some("content") => change_content(dir),
        Some("names") => change_names(dir),
        Some("twice") => overwrite(dir, b"second"),
        Some("storage") => write_storage_forever(dir),
        other => panic!("no script {other:?}"),
    }
    kill_process(getpid(), Signal::KILL).expect("failed to send SIGKILL");
}

fn spawn_script(script: &str, dir: &Path, env: Vec<(String, String)>) -> Child {
    let mut command = Command::new(std::env::current_exe().expect("failed to get path of test binary"));
    command
        .args(["--exact", CHILD_ENTRY_TEST, "--nocapture"])
        .env(SCRIPT_ENV_VAR, script)
        .env(DIR_ENV_VAR, dir)
        .envs(env);
    command.stdout(Stdio::piped()).spawn().expect("failed to spawn child process")
}

/// Runs a script in a child process, until the SIGKILL at its end.
fn run_script(script: &str, dir: &Path, env: Vec<(String, String)>) {
    let output = spawn_script(script, dir, env).wait_with_output().expect("failed to wait for child process");
    assert_eq!(output.status.signal(), Some(9), "{script}: {}", String::from_utf8_lossy(&output.stdout));
}

/// Creates a directory with some files that are already durable, and returns it with its power-cut layer.
fn prepare_disk() -> (TempDir, std::path::PathBuf, PowerCut) {
    let temp_dir = tempfile::Builder::new().prefix("rollcall-powercut-").tempdir().expect("failed to create temp dir");
    let dir = temp_dir.path().join("disk");
    fs::create_dir(&dir).expect("failed to prepare directory");
    for name in ["overwritten", "emptied", "shortened", "lengthened", "renamed", "replaced", "removed", "kept"] {
        fs::write(dir.join(name), original_content(name)).expect("failed to prepare directory");
    }
    let power = PowerCut::for_data_dir(&dir);
    (temp_dir, dir, power)
}

fn original_content(name: &str) -> Vec<u8> {
    name.bytes().cycle().take(5000).collect()
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).open(path).expect("failed to open file")
}

fn overwrite(dir: &Path, bytes: &[u8]) {
    open(&dir.join("overwritten")).write_all_at(bytes, 100).expect("failed to write to disk");
}

/// Makes each kind of change once with a sync, and then again without one.
fn change_content(dir: &Path) {
    let overwritten = open(&dir.join("overwritten"));
    overwritten.write_all_at(b"durable", 100).expect("failed to write to disk");
    overwritten.sync_data().expect("failed to sync");
    overwritten.write_all_at(b"lost", 103).expect("failed to write to disk");
    overwritten.write_all_at(b"lost", 4998).expect("failed to write to disk");

    let lengthened = OpenOptions::new().append(true).open(dir.join("lengthened")).expect("failed to open file");
    (&lengthened).write_all(b"durable").expect("failed to write to disk");
    lengthened.sync_all().expect("failed to sync");
    (&lengthened).write_all(b"lost").expect("failed to write to disk");

    let shortened = open(&dir.join("shortened"));
    shortened.set_len(3000).expect("failed to write to disk");
    shortened.sync_all().expect("failed to sync");
    shortened.set_len(10).expect("failed to write to disk");
    shortened.write_all_at(b"lost", 50).expect("failed to write to disk");

    let mut emptied = File::create(dir.join("emptied")).expect("failed to write to disk");
    emptied.write_all(b"lost").expect("failed to write to disk");
}

/// Asserts that only the synced changes of [`change_content`] remain, or none if `synced` is false.
fn check_content(dir: &Path, synced: bool) {
    let mut overwritten = original_content("overwritten");
    let mut lengthened = original_content("lengthened");
    let mut shortened = original_content("shortened");
    if synced {
        overwritten[100..107].copy_from_slice(b"durable");
        lengthened.extend_from_slice(b"durable");
        shortened.truncate(3000);
    }
    assert_eq!(read(&dir.join("overwritten")), overwritten);
    assert_eq!(read(&dir.join("lengthened")), lengthened);
    assert_eq!(read(&dir.join("shortened")), shortened);
    assert_eq!(read(&dir.join("emptied")), original_content("emptied"));
}

fn create_synced(path: &Path) {
    let mut file = File::create(path).expect("failed to write to disk");
    file.write_all(b"new").expect("failed to write to disk");
    file.sync_all().expect("failed to sync");
}

fn sync_dir(dir: &Path) {
    File::open(dir).expect("failed to open directory").sync_all().expect("failed to sync");
}

/// Creates, renames and removes files and directories, some with a sync of their directory and some without.
fn change_names(dir: &Path) {
    fs::create_dir(dir.join("durable-folder")).expect("failed to write to disk");
    create_synced(&dir.join("published.tmp"));
    fs::rename(dir.join("published.tmp"), dir.join("published")).expect("failed to write to disk");
    sync_dir(dir);

    create_synced(&dir.join("created"));
    create_synced(&dir.join("replaced.tmp"));
    fs::rename(dir.join("replaced.tmp"), dir.join("replaced")).expect("failed to write to disk");
    fs::rename(dir.join("renamed"), dir.join("renamed-away")).expect("failed to write to disk");
    fs::remove_file(dir.join("removed")).expect("failed to write to disk");
    fs::create_dir(dir.join("lost-folder")).expect("failed to write to disk");
    create_synced(&dir.join("lost-folder/file"));
    sync_dir(&dir.join("lost-folder"));
    create_synced(&dir.join("durable-folder/file"));
    sync_dir(&dir.join("durable-folder"));
    create_synced(&dir.join("durable-folder/lost"));
}

/// Asserts that only the synced changes of [`change_names`] remain, or none if `synced` is false.
fn check_names(dir: &Path, synced: bool) {
    for lost in ["created", "published.tmp", "replaced.tmp", "renamed-away", "lost-folder", "durable-folder/lost"] {
        assert!(!dir.join(lost).exists(), "{lost} still exists");
    }
    for kept in ["renamed", "replaced", "removed", "kept"] {
        assert_eq!(read(&dir.join(kept)), original_content(kept), "{kept}");
    }
    for durable in ["published", "durable-folder", "durable-folder/file"] {
        assert_eq!(dir.join(durable).exists(), synced, "{durable}");
    }
    assert!(!synced || read(&dir.join("published")) == b"new");
}

#[test]
fn synced_write_survives_and_unsynced_write_is_undone() {
    let (_temp_dir, dir, power) = prepare_disk();
    run_script("content", &dir, power.env());
    assert_eq!(read(&dir.join("emptied")), b"lost", "the write is visible until the cut");
    assert!(power.cut().writes > 0);
    check_content(&dir, true);
    assert_eq!(power.cut(), DiscardedChanges::default(), "a second cut has nothing to undo");
}

#[test]
fn directory_changes_survive_only_if_directory_was_synced() {
    let (_temp_dir, dir, power) = prepare_disk();
    run_script("names", &dir, power.env());
    assert!(!dir.join("removed").exists(), "the removal is visible until the cut");
    assert!(power.cut().dir_changes >= 7);
    check_names(&dir, true);
}

#[test]
fn everything_is_undone_if_disk_ignores_sync() {
    for script in ["content", "names"] {
        let (_temp_dir, dir, power) = prepare_disk();
        run_script(script, &dir, power.env_ignoring_syncs());
        power.cut();
        check_content(&dir, false);
        check_names(&dir, false);
    }
}

#[test]
fn unsynced_writes_of_killed_process_stay_unsynced() {
    let (_temp_dir, dir, power) = prepare_disk();
    run_script("content", &dir, power.env());
    run_script("twice", &dir, power.env());
    assert_eq!(&read(&dir.join("overwritten"))[100..107], b"secondt");
    power.cut();
    check_content(&dir, true);
}

#[test]
fn process_without_layer_is_unaffected() {
    run_script_if_child();
    let (_temp_dir, dir, power) = prepare_disk();
    run_script("names", &dir, Vec::new());
    assert_eq!(power.cut(), DiscardedChanges::default());
    assert!(dir.join("created").exists());
}

fn entry_payload(index: u64) -> Bytes {
    (0..300).map(|at| (index.wrapping_mul(31) + at) as u8).collect()
}

fn open_raft_log(dir: &Path) -> RaftLog {
    let options = RaftLogOptions { segment_size_bytes: 16 << 10, ..RaftLogOptions::default() };
    RaftLog::open(&dir.join("raft-log"), options).expect("failed to open Raft log")
}

fn open_event_log(dir: &Path) -> EventLog {
    let options = EventLogOptions { segment_size_bytes: 8 << 10, set_aside: None };
    EventLog::open(&dir.join("events"), options).expect("failed to open event log")
}

fn open_snapshots(dir: &Path) -> SnapshotStore {
    SnapshotStore::open(&dir.join("snapshots"), 1).expect("failed to open snapshots")
}

/// Appends forever, with snapshots and purges, and prints each position once it is durable.
fn write_storage_forever(dir: &Path) {
    let log = open_raft_log(dir);
    let events = open_event_log(dir);
    let snapshots = open_snapshots(dir);
    for index in log.group_state(1).last_index.map_or(0, |last| last + 1).. {
        let (tx, rx) = mpsc::channel();
        log.append(1, vec![(index, entry_payload(index))], move |result| tx.send(result).expect("receiver is waiting"));
        rx.recv().expect("append callback was dropped").expect("storage operation failed");
        println!("entry {index}");
        let last = events.last_seq();
        events.append(&[(last + 1, entry_payload(last + 1))]).expect("storage operation failed");
        if index % 20 == 19 {
            events.sync().expect("storage operation failed");
            println!("event {}", last + 1);
            events.retain_last(50).expect("storage operation failed");
            let mut snapshot = snapshots.begin().expect("storage operation failed");
            snapshot.write_all(&entry_payload(index)).expect("storage operation failed");
            snapshot.finish(index, b"").expect("storage operation failed");
            println!("snapshot {index}");
            log.purge(1, index.saturating_sub(30), Bytes::new()).expect("failed to purge log");
        }
    }
}

/// The highest positions that a child process has reported as durable.
#[derive(Debug, Default)]
struct DurableMarks {
    entry: Option<u64>,
    event: u64,
    snapshot: Option<u64>,
}

/// Lets a child write until it has reported `count` more positions, kills it, and returns the updated marks.
fn write_storage_and_kill(
    count: usize,
    dir: &Path,
    env: Vec<(String, String)>,
    mut durable: DurableMarks,
) -> DurableMarks {
    let mut child = spawn_script("storage", dir, env);
    let mut entries = 0;
    for line in BufReader::new(child.stdout.take().expect("stdout is piped")).lines() {
        let line = line.expect("failed to read child output");
        match line.split_once(' ').and_then(|(what, number)| Some((what, number.parse().ok()?))) {
            Some(("entry", index)) => durable.entry = Some(index),
            Some(("event", seq)) => durable.event = seq,
            Some(("snapshot", index)) => durable.snapshot = Some(index),
            Some(_) | None => continue,
        }
        entries += 1;
        if entries == count {
            child.kill().expect("failed to send SIGKILL");
        }
    }
    assert_eq!(child.wait().expect("failed to wait for child process").signal(), Some(9));
    durable
}

#[test]
fn durable_storage_writes_survive_power_cuts_and_kills() {
    let (_temp_dir, dir, power) = prepare_disk();
    let mut durable = DurableMarks::default();
    for round in 0..8 {
        durable = write_storage_and_kill(37 + 13 * round, &dir, power.env(), durable);
        // In some rounds only the process is killed, and the power is cut after its next run.
        if round % 3 == 1 {
            continue;
        }
        power.cut();
        let log = open_raft_log(&dir);
        let entries = log.read(1, 0..u64::MAX, u64::MAX).expect("failed to read Raft log");
        assert!(
            log.group_state(1).last_index >= durable.entry,
            "{durable:?}, but the last is {:?}",
            log.group_state(1).last_index
        );
        assert!(entries.iter().all(|(index, found)| *found == entry_payload(*index)));
        let events = open_event_log(&dir);
        assert!(events.last_seq() >= durable.event, "{durable:?}, but the last is {}", events.last_seq());
        let latest = open_snapshots(&dir).latest().map(|snapshot| snapshot.index);
        assert!(latest >= durable.snapshot, "{durable:?}, but the newest is {latest:?}");
    }
}

#[test]
fn storage_loses_everything_if_disk_ignores_sync() {
    let (_temp_dir, dir, power) = prepare_disk();
    let durable = write_storage_and_kill(60, &dir, power.env_ignoring_syncs(), DurableMarks::default());
    assert!(durable.entry > Some(30) && durable.event > 0 && durable.snapshot.is_some(), "{durable:?}");
    power.cut();
    assert_eq!(open_raft_log(&dir).group_state(1).last_index, None);
    assert_eq!(open_event_log(&dir).last_seq(), 0);
    assert_eq!(open_snapshots(&dir).latest(), None);
}
