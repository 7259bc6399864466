//! A property test that compares the log with an in-memory model under random operations and restarts.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const GROUP_COUNT: u32 = 3;

#[derive(Clone, Debug)]
enum LogOp {
    Append { group: u32, count: u64, size: usize, wait: bool },
    Vote { group: u32, vote: Vec<u8> },
    Committed { group: u32, committed: Vec<u8> },
    Truncate { group: u32, back: Option<u64> },
    Purge { group: u32, ahead: u64 },
    RemoveGroup { group: u32 },
    Reopen,
}

fn any_op() -> impl Strategy<Value = LogOp> {
    let group = 0..GROUP_COUNT;
    let bytes = prop::collection::vec(any::<u8>(), 0..40);
    prop_oneof![
        8 => (group.clone(), 0u64..8, 0usize..500, any::<bool>())
            .prop_map(|(group, count, size, wait)| LogOp::Append { group, count, size, wait }),
        2 => (group.clone(), bytes.clone()).prop_map(|(group, vote)| LogOp::Vote { group, vote }),
        2 => (group.clone(), bytes).prop_map(|(group, committed)| LogOp::Committed { group, committed }),
        2 => (group.clone(), prop::option::weighted(0.9, 0u64..8)).prop_map(|(group, back)| LogOp::Truncate { group, back }),
        3 => (group.clone(), 0u64..20).prop_map(|(group, ahead)| LogOp::Purge { group, ahead }),
        1 => group.prop_map(|group| LogOp::RemoveGroup { group }),
        2 => Just(LogOp::Reopen),
    ]
}

#[derive(Debug, Default)]
struct GroupModel {
    state: GroupState,
    entries: BTreeMap<u64, Bytes>,
    next: u64,
    generation: u64,
}

impl GroupModel {
    fn append(&mut self, count: u64, size: usize) -> Vec<(u64, Bytes)> {
        // Make entries differ from the truncated ones that they replace.
        self.generation += 1;
        let batch: Vec<_> = (self.next..self.next + count)
            .map(|index| (index, payload(index + self.generation * 1000, size)))
            .collect();
        self.entries.extend(batch.iter().cloned());
        self.next += count;
        batch
    }

    fn truncate_after(&mut self, after: Option<u64>) {
        let purged = self.state.purged.as_ref().map_or(0, |purged| purged.0 + 1);
        let from = after.map_or(0, |after| after + 1).max(purged);
        self.entries.split_off(&from);
        self.next = self.next.min(from);
    }

    fn purge(&mut self, index: u64, meta: Bytes) {
        if self.state.purged.as_ref().is_none_or(|purged| purged.0 < index) {
            self.state.purged = Some((index, meta));
            self.entries = self.entries.split_off(&(index + 1));
            self.next = self.next.max(index + 1);
        }
    }

    fn state(&self) -> GroupState {
        let purged = self.state.purged.as_ref().map(|purged| purged.0);
        GroupState { last_index: self.entries.keys().last().copied().or(purged), ..self.state.clone() }
    }
}

fn assert_matches_model(log: &RaftLog, models: &[GroupModel]) -> Result<(), TestCaseError> {
    for (group, model) in (0..).zip(models) {
        prop_assert_eq!(log.group_state(group), model.state());
        prop_assert_eq!(read_all(log, group), model.entries.clone().into_iter().collect::<Vec<_>>());
        prop_assert_eq!(log.group_bytes(group), model.entries.values().map(|entry| entry.len() as u64).sum::<u64>());
        for index in 0..=model.state().last_index.unwrap_or(0) + 1 {
            let expected_bytes: u64 = model.entries.range(index + 1..).map(|(_, entry)| entry.len() as u64).sum();
            prop_assert_eq!(log.group_bytes_after(group, index), expected_bytes);
        }
    }
    Ok(())
}

fn apply(step: LogOp, log: &RaftLog, models: &mut [GroupModel]) {
    match step {
        LogOp::Append { group, count, size, wait } => {
            let batch = models[group as usize].append(count, size);
            if wait {
                append(log, group, batch).unwrap();
            } else {
                log.append(group, batch, |result| result.unwrap());
            }
        }
        LogOp::Vote { group, vote: bytes } => {
            vote(log, group, &bytes).unwrap();
            models[group as usize].state.vote = Some(bytes.into());
        }
        LogOp::Committed { group, committed } => {
            log.save_committed(group, committed.clone().into()).unwrap();
            models[group as usize].state.committed = Some(committed.into());
        }
        LogOp::Truncate { group, back } => {
            let model = &mut models[group as usize];
            let after = back.and_then(|back| model.next.checked_sub(back + 1));
            model.truncate_after(after);
            log.truncate_after(group, after).unwrap();
        }
        LogOp::RemoveGroup { group } => {
            let generation = models[group as usize].generation;
            models[group as usize] = GroupModel { generation, ..GroupModel::default() };
            log.remove_group(group, |result| result.unwrap());
        }
        LogOp::Purge { group, ahead } => {
            let model = &mut models[group as usize];
            let first = model.entries.keys().next().copied().unwrap_or(model.next);
            let index = first + ahead;
            let meta = Bytes::from(format!("purged to {index}"));
            model.purge(index, meta.clone());
            log.purge(group, index, meta).unwrap();
        }
        LogOp::Reopen => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_sequence_of_operations_and_restarts_equals_the_model(
        steps in prop::collection::vec(any_op(), 1..80),
        cache_bytes in prop_oneof![Just(0u64), Just(1500), Just(1 << 20)],
    ) {
        let tmp = tempfile::tempdir().unwrap();
        let options = || RaftLogOptions { cache_bytes, ..small_options() };
        let mut models: Vec<GroupModel> = (0..GROUP_COUNT).map(|_| GroupModel::default()).collect();
        let mut log = RaftLog::open(tmp.path(), options()).unwrap();
        for step in steps {
            if matches!(step, LogOp::Reopen) {
                drop(log);
                log = RaftLog::open(tmp.path(), options()).unwrap();
            }
            apply(step, &log, &mut models);
            assert_matches_model(&log, &models)?;
        }
        drop(log);
        let log = RaftLog::open(tmp.path(), options()).unwrap();
        assert_matches_model(&log, &models)?;
        prop_assert!(segment_files(tmp.path()).len() as u64 == log.stats().segments);
    }
}
