//! Determines the offset at which a Kafka source starts or resumes each partition.

use rdkafka::Offset;

use super::{ConsumerClient, KafkaFetchError, KafkaFetcher, PartitionCursor};

impl KafkaFetcher {
    /// Gives every partition a cursor, and returns the partitions. If Kafka has rejected an offset (`is_out_of_range`),
    /// the cursors are repaired first.
    pub(super) fn initialize_cursors(
        &mut self,
        client: &ConsumerClient,
        is_out_of_range: bool,
    ) -> Result<Vec<String>, KafkaFetchError> {
        let partitions = client.partitions(&self.topics.names)?;
        if is_out_of_range {
            self.repair_cursors(client, &partitions)?;
        }
        let start_of = |name: &String| {
            // A partition that was added to a known topic contains only new records, so read it from the beginning.
            let first = name.rsplit_once('/').map(|(topic, _)| format!("{topic}/0"));
            if first.is_some_and(|first| self.cursors.contains_key(&first)) {
                Offset::Beginning
            } else {
                self.topics.start
            }
        };
        let new = partitions.iter().filter(|name| !self.cursors.contains_key(*name));
        let starts = client.resolve_offsets(new.map(|name| (name, start_of(name))))?;
        self.cursors
            .extend(starts.into_iter().map(|(name, next)| (name, PartitionCursor { next, max_timestamp: None })));
        match partitions.iter().find(|name| !self.cursors.contains_key(*name)) {
            Some(name) => Err(KafkaFetchError::Kafka(format!("Kafka names no offset for {name}"))),
            None => Ok(partitions),
        }
    }

    /// Moves cursors that Kafka no longer has back into range.
    ///
    /// A cursor is before the beginning if retention has removed records. It is past the end if the partition was
    /// truncated or its topic recreated. The source then resumes at the first record that is newer than all that it has
    /// read, so that it neither replays old commands nor skips new ones.
    fn repair_cursors(&mut self, client: &ConsumerClient, partitions: &[String]) -> Result<(), KafkaFetchError> {
        let known = || partitions.iter().filter_map(|name| Some((name, *self.cursors.get(name)?)));
        let beginnings = client.resolve_offsets(known().map(|(name, _)| (name, Offset::Beginning)))?;
        // The ends come first: a record that arrives between the two requests is then found by one of them.
        let ends = client.resolve_offsets(known().map(|(name, _)| (name, Offset::End)))?;
        let timestamps =
            known().filter_map(|(name, cursor)| Some((name, Offset::Offset(cursor.max_timestamp?.saturating_add(1)))));
        let newer = client.resolve_offsets(timestamps)?;
        let ranges =
            known().filter_map(|(name, cursor)| Some((name, cursor.next, *beginnings.get(name)?, *ends.get(name)?)));
        let ranges: Vec<_> = ranges.collect();
        // If all are in range, the library has detected a truncation by the leader epoch, and the partition has grown
        // again since.
        let are_all_in_range = ranges.iter().all(|(_, next, beginning, end)| (beginning..=end).contains(&next));
        for (name, next, beginning, end) in ranges {
            let repaired = if next < beginning {
                self.ingress.lock().missed += (beginning - next) as u64;
                beginning
            } else if next > end || are_all_in_range {
                newer.get(name).copied().unwrap_or(end).min(next)
            } else {
                next
            };
            if let Some(cursor) = self.cursors.get_mut(name).filter(|_| repaired != next) {
                tracing::error!(partition = name, next, repaired, "Kafka no longer has the offset of a source");
                cursor.next = repaired;
            }
        }
        Ok(())
    }
}
