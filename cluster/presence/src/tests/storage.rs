//! Copying, pruning and verifying a store, and starting one in the middle of a cluster's life.

use std::os::unix::fs::FileExt as _;

use rollcall_proto::ids::Seq;
use rollcall_proto::schema::roster::{Claim, Release};

use super::*;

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
    history.store.prune(history.now_ms).unwrap();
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
