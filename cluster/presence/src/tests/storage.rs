//! Copying, pruning and verifying a store, and starting one in the middle of a cluster's life.

use std::os::unix::fs::FileExt as _;

use redb::{BackendError, StorageBackend as _};
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{Claim, ErasePresence, Release};

use super::*;
use crate::verified_file::VerifiedFile;

/// Returns a history in which this many clients have connected and left.
fn departed_clients(count: usize) -> TestHistory {
    let mut history = TestHistory::new();
    for number in 0..count {
        history.now_ms += 1;
        history.connect(&format!("client-{number}"));
        history.disconnect(&format!("client-{number}"), Reason::Normal);
    }
    history.view();
    history
}

#[test]
fn imported_copy_gives_the_same_answers_and_an_incomplete_one_is_rejected() {
    let history = departed_clients(8_000);
    let mut export = history.store.export().unwrap();
    let chunks: Vec<_> = std::iter::from_fn(|| export.next_chunk().unwrap()).collect();
    let dir = tempfile::tempdir().unwrap();
    let import = |chunks: &[Vec<u8>]| {
        let mut import = PresenceImport::begin(dir.path()).unwrap();
        chunks.iter().for_each(|chunk| import.write(chunk).unwrap());
        import.finish()
    };
    assert!(import(&chunks[..chunks.len() - 1]).is_err());
    assert!(PresenceStore::open(dir.path()).unwrap().is_none());
    import(&chunks).unwrap().install().unwrap();

    let copy = PresenceStore::open(dir.path()).unwrap().unwrap();
    assert_eq!(copy.position().unwrap(), history.store.position().unwrap());
    let filter = PresenceFilter { at_ms: Some(history.now_ms), ..PresenceFilter::default() };
    let list = |view: PresenceView| view.list(&filter, &history.registry, None, 10_000).unwrap();
    assert_eq!(list(copy.view(history.roster.clone(), history.now_ms).unwrap()), list(history.view()));
}

#[test]
fn pruning_frees_the_space_of_expired_clients() {
    let mut history = departed_clients(5_000);
    history.store.sync().unwrap();
    let before = history.store.used_bytes().unwrap();
    history.expire_before(history.now_ms);
    history.prune();
    // Pages become free with the commit after the one that stopped using them.
    history.store.sync().unwrap();
    history.store.sync().unwrap();
    let after = history.store.used_bytes().unwrap();
    assert!(after < before / 3, "{after} of {before} bytes are still used");
    assert_eq!(history.client_ids(PresenceFilter::default()), ["client-4999"]);
    assert_eq!(history.view().oldest_ms(), history.now_ms);
}

#[test]
fn missing_events_are_rejected_without_a_change() {
    let mut history = departed_clients(1);
    history.connect("skipped");
    let after_gap = history.connect("a").clone();
    assert!(matches!(
        history.store.append(&[&after_gap].into_iter().collect()),
        Err(PresenceError::MissingEvents { expected: 3, found: 4 })
    ));
    assert_eq!(history.store.position().unwrap().seq, Seq(2));
}

#[test]
fn damaged_file_is_detected_when_it_is_opened() {
    let TestHistory { dir, store, .. } = departed_clients(100);
    drop(store);
    let path = dir.path().join("history.redb");
    let bytes = std::fs::read(&path).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    for (offset, _) in bytes.windows(9).enumerate().filter(|(_, window)| *window == b"client-42") {
        file.write_all_at(b"x", offset as u64).unwrap();
    }
    assert!(PresenceStore::open(dir.path()).is_err_and(|error| error.is_damage()));
    for length in [100_000, 100, 0] {
        file.set_len(length).unwrap();
        assert!(PresenceStore::open(dir.path()).is_err_and(|error| error.is_damage()), "cut to {length} bytes");
    }
}

#[test]
fn page_that_changes_after_it_was_read_is_damaged() {
    let history = departed_clients(100);
    history.store.sync().unwrap();
    let path = history.dir.path().join("history.redb");
    let file = std::fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let verified = VerifiedFile::new(file.try_clone().unwrap());
    let mut pages = [0; 2 * 4_096];
    verified.read(4_096, &mut pages).unwrap();
    file.write_all_at(&[!pages[5_000]], 4_096 + 5_000).unwrap();
    verified.read(4_096, &mut pages[..4_096]).unwrap();
    let Err(BackendError::Io(error)) = verified.read(4_096, &mut pages) else { panic!("the damage was not found") };
    assert!(PresenceError::from(redb::StorageError::Io(error)).is_damage());
    verified.write(4_096, &[7; 2 * 4_096]).unwrap();
    verified.read(4_096, &mut pages).unwrap();
}

#[test]
fn pages_that_only_an_export_reads_do_not_count_as_used() {
    let mut history = departed_clients(2_000);
    let mut export = history.store.export().unwrap();
    for round in 0..40 {
        (0..2_000).step_by(50).for_each(|number| _ = history.connect(&format!("client-{}", number + round)));
        history.view();
        history.store.sync().unwrap();
    }
    let used_bytes = history.store.used_bytes().unwrap();
    assert!(3 * used_bytes < PresenceStore::file_bytes(history.dir.path()), "{used_bytes}");
    history.store = history.store.rewrite().unwrap();
    history.store.install().unwrap();
    assert!(used_bytes < 3 * history.store.used_bytes().unwrap(), "{used_bytes}");
    assert!(std::iter::from_fn(|| export.next_chunk().unwrap()).count() > 10, "the export outlives its store");
}

#[test]
fn retired_and_expired_clients_leave_the_file() {
    let mut history = TestHistory::new();
    for client_id in ["expired-id", "retired-id", "kept-id"] {
        history.now_ms += 100;
        history.refuse(client_id, "");
        history.connect(client_id).username = Some(format!("former-{client_id}"));
        history.disconnect(client_id, Reason::Normal);
        history.connect(client_id).peername = format!("address-of-{client_id}");
        history.disconnect(client_id, Reason::Normal);
    }
    history.emit(
        "retired-id",
        lifecycle_event::Body::Erased(ErasePresence { client_id: "retired-id".into(), ..Default::default() }),
    );
    history.view();
    history.expire_before(START_MS + 150);
    history.prune();
    let residue = FileResidue { has_retired_clients: true, expired_since_ms: Some(START_MS + 150) };
    assert_eq!(history.store.position().unwrap().residue, residue);
    history.store = history.store.rewrite().unwrap();
    history.store.install().unwrap();
    assert_eq!(history.store.position().unwrap().residue, FileResidue::default());
    let file = String::from_utf8_lossy(&std::fs::read(history.dir.path().join("history.redb")).unwrap()).into_owned();
    assert_eq!(["expired-id", "retired-id", "kept-id"].map(|text| file.contains(text)), [false, false, true]);

    history.connect("reuses-a-number");
    let past = PresenceFilter { at_ms: Some(START_MS + 300), ..PresenceFilter::default() };
    assert_eq!(history.client_ids(past), ["kept-id", "reuses-a-number"]);
    assert_eq!(
        history.view().history("kept-id", WHOLE_HISTORY, &history.registry).unwrap().unwrap().intervals.len(),
        2
    );
}

#[test]
fn damaged_file_is_deleted_once_history_expires() {
    let history = TestHistory::new();
    let damaged = history.dir.path().join("damaged.redb");
    std::fs::write(&damaged, "expired-id").unwrap();
    history.store.prune(START_MS, 0).unwrap();
    assert_eq!(history.store.position().unwrap().residue.expired_since_ms, Some(START_MS));
    history.store.rewrite().unwrap();
    assert!(!damaged.exists());
}

#[test]
fn short_one_time_clients_make_room_first() {
    let mut history = TestHistory::new();
    history.connect("device");
    history.now_ms += 5_000;
    history.disconnect("device", Reason::TcpClosed);
    for client_id in (0..2_000).map(|number| format!("once-{}", number / 2)).chain(vec!["often".into(); 4]) {
        history.now_ms += 1;
        history.connect(&client_id);
        history.disconnect(&client_id, Reason::Normal);
    }
    let SizeRelief::OneTimeClients(one_time) = history.view().plan_size_relief(0.5).unwrap() else { panic!() };
    history.emit("", lifecycle_event::Body::Erased(ErasePresence { one_time: Some(one_time), ..Default::default() }));
    let left = history.client_ids(PresenceFilter::default());
    assert!(history.store.position().unwrap().residue.expired_since_ms.is_some(), "the file needs a rewrite");
    assert!((200..700).contains(&left.len()), "{} clients are left", left.len());
    assert!(["device", "often", "once-0"].iter().all(|kept| left.contains(&kept.to_string())));

    for max_duration_ms in [1_000, 60_000] {
        let SizeRelief::OneTimeClients(class) = history.view().plan_size_relief(1.0).unwrap() else { panic!() };
        assert_eq!(class.max_duration_ms, max_duration_ms);
        history.emit("", lifecycle_event::Body::Erased(ErasePresence { one_time: Some(class), ..Default::default() }));
    }
    assert_eq!(history.client_ids(PresenceFilter::default()), ["often"]);
    assert!(matches!(history.view().plan_size_relief(0.5).unwrap(), SizeRelief::Oldest { .. }));
}

#[test]
fn history_that_starts_late_knows_earlier_connections_from_the_roster() {
    let mut history = TestHistory::new();
    for client_id in ["stays", "leaves", "left"] {
        let claim = Claim { client_id: client_id.into(), session_expiry_secs: 60, ..Claim::default() };
        history.apply(roster_command::Kind::Claim(claim));
    }
    for client_id in ["left", "leaves"] {
        history.now_ms += 100;
        let release =
            Release { client_id: client_id.into(), epoch: 1, reason: Reason::Kicked.into(), ..Default::default() };
        history.apply(roster_command::Kind::Release(release));
    }
    let origin = HistoryOrigin { first_seq: Seq(5), baseline_seq: Seq(5) };
    history.store = PresenceStore::create(history.dir.path(), 9, origin).unwrap();
    history.view();
    history.store.add_baseline(&history.roster).unwrap();

    assert_eq!(history.view().oldest_ms(), START_MS + 200);
    let state = |name| history.client(name).map(|client| (client.online, client.since_ms, client.reason));
    assert_eq!(state("stays"), Some((true, Some(START_MS), None)));
    assert_eq!(state("leaves"), Some((false, Some(START_MS + 200), Some(Reason::Kicked))));
    assert_eq!(state("left"), Some((false, Some(START_MS + 100), None)));
}
