//! Tests of recovery from torn writes, and of telling them apart from corruption.

use proptest::prelude::*;

use super::*;

const SECTOR_BYTES: usize = 512;

/// Writes a log with three synced appends of one entry each. Returns the segment's path and the record offsets.
fn write_three_entries(dir: &Path) -> (PathBuf, Vec<usize>) {
    let log = RaftLog::open(dir, small_options()).unwrap();
    for index in 0..3 {
        append(&log, 1, entries(index..index + 1, 60)).unwrap();
    }
    drop(log);
    let path = segment_files(dir).remove(0);
    let offsets = record_offsets(&path);
    (path, offsets)
}

#[test]
fn torn_tail_is_truncated_at_every_offset() {
    let tmp = tempfile::tempdir().unwrap();
    let (path, offsets) = write_three_entries(tmp.path());
    let good = fs::read(&path).unwrap();
    for cut in offsets[2]..offsets[3] {
        for zeros in [true, false] {
            let mut torn = good[..cut].to_vec();
            if zeros {
                torn.resize(good.len(), 0);
            }
            fs::write(&path, &torn).unwrap();
            let log = RaftLog::open(tmp.path(), small_options()).unwrap();
            assert_eq!(read_all(&log, 1), entries(0..2, 60), "cut at {cut}");
            drop(log);
            let bytes = fs::read(&path).unwrap();
            assert!(bytes[offsets[2]..].iter().all(|&byte| byte == 0), "cut at {cut}: the torn write was not zeroed");
            assert_eq!(bytes.len(), torn.len());
        }
    }
}

#[test]
fn flipped_bit_before_the_last_write_is_refused_with_file_and_offset() {
    let tmp = tempfile::tempdir().unwrap();
    let (path, offsets) = write_three_entries(tmp.path());
    let good = fs::read(&path).unwrap();
    for bit in offsets[0] * 8..offsets[2] * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bad).unwrap();
        let record = if bit / 8 < offsets[1] { offsets[0] } else { offsets[1] };
        match RaftLog::open(tmp.path(), small_options()).err() {
            Some(RaftLogError::Corrupt { path: named, offset }) => assert_eq!((&named, offset), (&path, record as u64)),
            other => panic!("bit {bit}: {other:?}"),
        }
        assert_eq!(fs::read(&path).unwrap(), bad, "a rejected file was modified");
    }
}

#[test]
fn flipped_bit_in_segment_header_is_refused() {
    let tmp = tempfile::tempdir().unwrap();
    let (path, _) = write_three_entries(tmp.path());
    let good = fs::read(&path).unwrap();
    for bit in 0..SEGMENT_HEADER_BYTES * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bad).unwrap();
        assert!(RaftLog::open(tmp.path(), small_options()).is_err(), "bit {bit}");
    }
}

#[test]
fn damage_in_any_but_the_last_segment_is_refused() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(0..20, 500)).unwrap();
    drop(log);
    let path = segment_files(tmp.path()).remove(0);
    let good = fs::read(&path).unwrap();
    let last = record_offsets(&path)[6];
    for bad in [good[..good.len() - 1].to_vec(), good[..last].to_vec()] {
        fs::write(&path, &bad).unwrap();
        let error = RaftLog::open(tmp.path(), small_options()).err().unwrap();
        assert!(matches!(&error, RaftLogError::Corrupt { offset, .. } if *offset == last as u64), "{error}");
    }
}

#[test]
fn write_with_missing_middle_is_truncated_at_the_hole() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(0..2, 60)).unwrap();
    append(&log, 1, entries(2..8, 60)).unwrap();
    drop(log);
    let path = segment_files(tmp.path()).remove(0);
    let offsets = record_offsets(&path);
    let mut bytes = fs::read(&path).unwrap();
    bytes[offsets[3]..offsets[4]].fill(0);
    fs::write(&path, &bytes).unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(read_all(&log, 1), entries(0..3, 60));
}

#[test]
fn records_of_deleted_segment_are_not_replayed() {
    let tmp = tempfile::tempdir().unwrap();
    let (path, offsets) = write_three_entries(tmp.path());
    let stale = fs::read(&path).unwrap()[offsets[1]..offsets[3]].to_vec();
    fs::remove_file(&path).unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(0..1, 60)).unwrap();
    drop(log);
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &stale, offsets[1] as u64).unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(read_all(&log, 1), entries(0..1, 60));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Simulates a power cut during one write: any subset of its sectors may have reached the disk, and the file may
    /// end anywhere in it.
    #[test]
    fn power_cut_loses_nothing_acknowledged(
        acknowledged in prop::collection::vec((0u32..3, 1u64..6, 0usize..300), 0..20),
        in_flight in (1u64..12, 0usize..400),
        sectors in prop::collection::vec(any::<bool>(), 16),
        cut in prop::option::of(0usize..5000),
    ) {
        let tmp = tempfile::tempdir().unwrap();
        let crashed = tempfile::tempdir().unwrap();
        let mut next = [0u64; 3];
        let mut expected: [Vec<(u64, Bytes)>; 3] = Default::default();
        let log = RaftLog::open(tmp.path(), small_options()).unwrap();
        for (group, count, size) in acknowledged {
            let at = &mut next[group as usize];
            let batch = entries(*at..*at + count, size);
            *at += count;
            append(&log, group, batch.clone()).unwrap();
            expected[group as usize].extend(batch);
        }
        drop(log);
        copy_dir(tmp.path(), crashed.path());
        let before = segment_files(crashed.path()).pop().unwrap();
        let end = *record_offsets(&before).last().unwrap();

        let log = RaftLog::open(tmp.path(), small_options()).unwrap();
        let unacknowledged = entries(next[0]..next[0] + in_flight.0, in_flight.1);
        append(&log, 0, unacknowledged.clone()).unwrap();
        drop(log);

        let after = fs::read(tmp.path().join(before.file_name().unwrap())).unwrap();
        let mut bytes = fs::read(&before).unwrap();
        for (at, byte) in bytes.iter_mut().enumerate().skip(end) {
            if sectors[(at / SECTOR_BYTES) % sectors.len()] {
                *byte = after.get(at).copied().unwrap_or(0);
            }
        }
        bytes.truncate(cut.map_or(bytes.len(), |cut| end + cut));
        fs::write(&before, &bytes).unwrap();

        let log = RaftLog::open(crashed.path(), small_options()).unwrap();
        let survived = read_all(&log, 0).len() - expected[0].len();
        expected[0].extend_from_slice(&unacknowledged[..survived]);
        for group in 0..3 {
            prop_assert_eq!(&read_all(&log, group), &expected[group as usize]);
        }
        // The discarded bytes must not reappear after the next write.
        let at = expected[0].len() as u64;
        append(&log, 0, entries(at..at + 1, 1)).unwrap();
        expected[0].push((at, payload(at, 1)));
        drop(log);
        let log = RaftLog::open(crashed.path(), small_options()).unwrap();
        for group in 0..3 {
            prop_assert_eq!(&read_all(&log, group), &expected[group as usize]);
        }
    }
}
