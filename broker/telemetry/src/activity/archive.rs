//! Downsampled activity of the last 30 days, stored in a fixed-size ring file so that it survives restarts.
//!
//! A period's slot in the file is computed from its time alone. A clock that was wrong for an hour therefore overwrites
//! only an hour's slots. Samples that seem to be from the future are not returned, and are overwritten when their slot
//! is due.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rollcall_schema::node::ActivitySample;

use super::SAMPLE_INTERVAL;

pub const MINUTE_MS: u64 = 60_000;
/// The period in milliseconds and the slot count of each tier: one day of minutes, and 30 days of ten minutes.
pub const TIERS: [(u64, usize); 2] = [(MINUTE_MS, 1_440), (10 * MINUTE_MS, 4_320)];
/// A record is eight 64-bit numbers and their CRC-32.
const RECORD_BYTES: usize = 8 * 8 + 4;
const SLOT_COUNT: usize = TIERS[0].1 + TIERS[1].1;
/// Each slot has a second record in the second half of the file, which earlier versions neither read nor write.
const FILE_BYTES: usize = 2 * SLOT_COUNT * RECORD_BYTES;

/// If the samples before a restart end in the previous minute and longer ago than this, the current minute is not
/// stored. Its rates would be far too low, so it becomes a gap.
const MAX_BRIDGED_RESTART_MS: u64 = 30_000;

/// A pending write to the archive file: the byte offset and the encoded record.
pub type RecordWrite = (u64, [u8; RECORD_BYTES]);

/// Accumulates the samples of one period.
#[derive(Clone, Copy, Default)]
struct PeriodAggregate {
    last: ActivitySample,
    /// The sum of `connections` over all samples.
    connections: u64,
    count: u64,
}

impl PeriodAggregate {
    /// Returns this aggregate with one more sample added.
    fn with_sample(self, last: &ActivitySample) -> Self {
        PeriodAggregate { last: *last, connections: self.connections + last.connections, count: self.count + 1 }
    }

    /// Returns one sample for the whole period: the mean of the connections, and the latest value of everything else.
    fn sample(&self) -> ActivitySample {
        ActivitySample { connections: (self.connections + self.count / 2) / self.count.max(1), ..self.last }
    }

    /// Returns whether `time_ms` falls into the same period as the accumulated samples.
    fn contains(&self, time_ms: u64, period_ms: u64) -> bool {
        self.count > 0 && self.last.time_ms / period_ms == time_ms / period_ms
    }
}

/// Merges time-ordered samples into one for each `step_ms`.
pub fn downsample(samples: &[ActivitySample], step_ms: u64) -> Vec<ActivitySample> {
    let step_ms = step_ms.max(1);
    let periods = samples.chunk_by(|sample, next| sample.time_ms / step_ms == next.time_ms / step_ms);
    periods
        .map(|period| period.iter().fold(PeriodAggregate::default(), PeriodAggregate::with_sample).sample())
        .collect()
}

/// Spreads time-ordered samples of minutes over samples at [`SAMPLE_INTERVAL`]. Missing minutes stay gaps.
pub fn upsample(minutes: &[ActivitySample]) -> Vec<ActivitySample> {
    let mut samples = Vec::new();
    for (index, end) in minutes.iter().enumerate() {
        if let Some(start) =
            minutes[..index].last().filter(|start| start.time_ms / MINUTE_MS + 1 == end.time_ms / MINUTE_MS)
        {
            let steps = (end.time_ms - start.time_ms).div_ceil(SAMPLE_INTERVAL.as_millis() as u64);
            samples.extend((1..steps).map(|step| {
                let between = |field: fn(&ActivitySample) -> u64| {
                    field(start) + field(end).saturating_sub(field(start)) * step / steps
                };
                ActivitySample {
                    time_ms: between(|sample| sample.time_ms),
                    messages_received: between(|sample| sample.messages_received),
                    messages_sent: between(|sample| sample.messages_sent),
                    bytes_received: between(|sample| sample.bytes_received),
                    bytes_sent: between(|sample| sample.bytes_sent),
                    cpu_time_ms: between(|sample| sample.cpu_time_ms),
                    timed_acks: between(|sample| sample.timed_acks),
                    ack_time_us: between(|sample| sample.ack_time_us),
                    ..*end
                }
            }));
        }
        samples.push(*end);
    }
    samples
}

/// The in-memory copy of the archive file, and the minute that is still being accumulated.
pub struct SampleArchive {
    /// The slots of all tiers, one tier after the other. Empty slots have the time 0.
    slots: Vec<ActivitySample>,
    /// The totals reached before this process started. They are added to new samples, so that totals keep rising across
    /// restarts.
    baseline: ActivitySample,
    current_minute: PeriodAggregate,
    /// Set if the current minute is not to be stored: see [`MAX_BRIDGED_RESTART_MS`].
    is_minute_skipped: bool,
}

impl Default for SampleArchive {
    fn default() -> Self {
        SampleArchive::parse(&[])
    }
}

impl SampleArchive {
    /// Opens or creates the archive file, and loads its samples.
    ///
    /// # Errors
    /// Fails on any I/O error.
    pub fn open(path: &Path) -> io::Result<(File, SampleArchive)> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = Vec::with_capacity(FILE_BYTES);
        (&file).take(FILE_BYTES as u64).read_to_end(&mut bytes)?;
        if bytes.len() < FILE_BYTES {
            // Allocate the whole file now, so that later writes also succeed on a full disk.
            let old_len = bytes.len();
            bytes.resize(FILE_BYTES, 0);
            file.write_all_at(&bytes[old_len..], old_len as u64)?;
        }
        Ok((file, SampleArchive::parse(&bytes)))
    }

    /// Loads an archive from the file's bytes. Records that are corrupt or in the wrong slot count as empty.
    fn parse(bytes: &[u8]) -> Self {
        let mut records = bytes.chunks_exact(RECORD_BYTES);
        let mut slots: Vec<ActivitySample> = Vec::with_capacity(SLOT_COUNT);
        for (tier, (_, count)) in TIERS.iter().enumerate() {
            for slot in 0..*count {
                let found = records.next().and_then(decode_record);
                slots.push(found.filter(|sample| slot_index(tier, sample.time_ms) == slot).unwrap_or_default());
            }
        }
        slots.iter_mut().zip(records).for_each(|(sample, record)| add_second_record(sample, record));
        let max_of = |field: fn(&ActivitySample) -> u64| slots.iter().map(field).max().unwrap_or_default();
        let baseline = ActivitySample {
            messages_received: max_of(|sample| sample.messages_received),
            messages_sent: max_of(|sample| sample.messages_sent),
            bytes_received: max_of(|sample| sample.bytes_received),
            bytes_sent: max_of(|sample| sample.bytes_sent),
            cpu_time_ms: max_of(|sample| sample.cpu_time_ms),
            timed_acks: max_of(|sample| sample.timed_acks),
            ack_time_us: max_of(|sample| sample.ack_time_us),
            ..ActivitySample::default()
        };
        SampleArchive { slots, baseline, current_minute: PeriodAggregate::default(), is_minute_skipped: false }
    }

    /// Adds a sample whose totals count from the start of this process. Returns the records to write if it completes a
    /// minute.
    pub fn add(&mut self, sample: &ActivitySample) -> Vec<RecordWrite> {
        let sample = ActivitySample {
            messages_received: self.baseline.messages_received + sample.messages_received,
            messages_sent: self.baseline.messages_sent + sample.messages_sent,
            bytes_received: self.baseline.bytes_received + sample.bytes_received,
            bytes_sent: self.baseline.bytes_sent + sample.bytes_sent,
            cpu_time_ms: self.baseline.cpu_time_ms + sample.cpu_time_ms,
            timed_acks: self.baseline.timed_acks + sample.timed_acks,
            ack_time_us: self.baseline.ack_time_us + sample.ack_time_us,
            ..*sample
        };
        let mut writes = Vec::new();
        if self.current_minute.count == 0 {
            self.resume_after_restart(sample.time_ms);
        } else if !self.current_minute.contains(sample.time_ms, MINUTE_MS) {
            writes = self.store_current_minute();
            self.current_minute = PeriodAggregate::default();
            self.is_minute_skipped = false;
        }
        self.current_minute = self.current_minute.with_sample(&sample);
        writes
    }

    /// Continues the minute that the previous process has stored at its end, or skips it after a longer interruption.
    fn resume_after_restart(&mut self, now_ms: u64) {
        let Some(last) = self.samples_after(0, MINUTE_MS, now_ms).pop() else { return };
        if last.time_ms / MINUTE_MS == now_ms / MINUTE_MS {
            let count = last.time_ms % MINUTE_MS / SAMPLE_INTERVAL.as_millis() as u64 + 1;
            self.current_minute = PeriodAggregate { last, connections: last.connections * count, count };
        } else if last.time_ms / MINUTE_MS + 1 == now_ms / MINUTE_MS {
            self.is_minute_skipped = now_ms - last.time_ms > MAX_BRIDGED_RESTART_MS;
        }
    }

    /// Stores the current minute as far as it has got, with the longer period that it is in. Returns the records to write.
    pub fn store_current_minute(&mut self) -> Vec<RecordWrite> {
        if self.current_minute.count == 0 || self.is_minute_skipped {
            return Vec::new();
        }
        let minute = self.current_minute.sample();
        let minute_writes = self.store_in_slot(0, minute);
        let period = minute.time_ms - minute.time_ms % TIERS[1].0..=minute.time_ms;
        let slots = period.clone().step_by(MINUTE_MS as usize).map(|time_ms| &self.slots[slot_index(0, time_ms)]);
        let minutes = slots.filter(|sample| period.contains(&sample.time_ms));
        let longer = minutes.fold(PeriodAggregate::default(), PeriodAggregate::with_sample).sample();
        [minute_writes, self.store_in_slot(1, longer)].concat()
    }

    /// Stores a period's sample in its slot in memory, and returns the matching writes to the file.
    fn store_in_slot(&mut self, tier: usize, sample: ActivitySample) -> [RecordWrite; 2] {
        let slot = slot_index(tier, sample.time_ms) + if tier == 0 { 0 } else { TIERS[0].1 };
        self.slots[slot] = sample;
        let second =
            [sample.time_ms, sample.timed_acks, sample.ack_time_us, sample.queued, sample.disk_used_bytes, 0, 0, 0];
        [(slot, first_numbers(&sample)), (SLOT_COUNT + slot, second)]
            .map(|(index, numbers)| ((index * RECORD_BYTES) as u64, encode_record(numbers)))
    }

    /// Returns the samples in a range of Unix times in milliseconds that ends at `now_ms`, oldest first. They come from
    /// the one-minute tier if `step_ms` is below ten minutes.
    pub fn samples_after(&self, after_ms: u64, step_ms: u64, now_ms: u64) -> Vec<ActivitySample> {
        let (minutes, longer) = self.slots.split_at(TIERS[0].1);
        let (slots, (period_ms, count)) = if step_ms < TIERS[1].0 { (minutes, TIERS[0]) } else { (longer, TIERS[1]) };
        let oldest = after_ms.max(now_ms.saturating_sub(period_ms * count as u64));
        let mut found: Vec<_> =
            slots.iter().filter(|sample| sample.time_ms > oldest && sample.time_ms <= now_ms).copied().collect();
        found.sort_unstable_by_key(|sample| sample.time_ms);
        found
    }
}

/// Returns the slot within `tier` for the period that contains `time_ms`.
fn slot_index(tier: usize, time_ms: u64) -> usize {
    let (period_ms, count) = TIERS[tier];
    (time_ms / period_ms) as usize % count
}

fn first_numbers(sample: &ActivitySample) -> [u64; 8] {
    [
        sample.time_ms,
        sample.connections,
        sample.messages_received,
        sample.messages_sent,
        sample.bytes_received,
        sample.bytes_sent,
        sample.cpu_time_ms,
        sample.resident_bytes,
    ]
}

fn encode_record(numbers: [u64; 8]) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    record.chunks_exact_mut(8).zip(numbers).for_each(|(bytes, number)| bytes.copy_from_slice(&number.to_le_bytes()));
    let checksum = crc32fast::hash(&record[..RECORD_BYTES - 4]);
    record[RECORD_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
    record
}

/// Returns the numbers of a record, of which the first is its time. Returns `None` if it is empty or its checksum is wrong.
fn decode_numbers(record: &[u8]) -> Option<[u64; 8]> {
    let (bytes, checksum) = record.split_at(RECORD_BYTES - 4);
    let numbers: [u64; 8] = std::array::from_fn(|index| u64::from_le_bytes(bytes.as_chunks().0[index]));
    (numbers[0] > 0 && crc32fast::hash(bytes).to_le_bytes() == checksum).then_some(numbers)
}

fn decode_record(record: &[u8]) -> Option<ActivitySample> {
    let [
        time_ms,
        connections,
        messages_received,
        messages_sent,
        bytes_received,
        bytes_sent,
        cpu_time_ms,
        resident_bytes,
    ] = decode_numbers(record)?;
    Some(ActivitySample {
        time_ms,
        connections,
        messages_received,
        messages_sent,
        bytes_received,
        bytes_sent,
        cpu_time_ms,
        resident_bytes,
        ..ActivitySample::default()
    })
}

/// Completes a sample, unless the record belongs to another one. That is so if an earlier version has reused the slot.
fn add_second_record(sample: &mut ActivitySample, record: &[u8]) {
    if let Some([time_ms, timed_acks, ack_time_us, queued, disk_used_bytes, ..]) = decode_numbers(record)
        && time_ms == sample.time_ms
    {
        *sample = ActivitySample { timed_acks, ack_time_us, queued, disk_used_bytes, ..*sample };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const DAY_MS: u64 = 1_440 * MINUTE_MS;

    fn sample(time_ms: u64, connections: u64, messages_received: u64) -> ActivitySample {
        ActivitySample { time_ms, connections, messages_received, ..ActivitySample::default() }
    }

    /// Adds a sample every 30 s during `times`, and applies the resulting writes to `file`.
    fn fill_archive(archive: &mut SampleArchive, file: &mut [u8], times: std::ops::Range<u64>) {
        for (number, at) in times.step_by(30_000).enumerate() {
            for (slot, record) in archive.add(&sample(at, 10 * (number as u64 % 2), number as u64)) {
                file[slot as usize..][..RECORD_BYTES].copy_from_slice(&record);
            }
        }
    }

    fn ages_in_minutes(samples: &[ActivitySample]) -> Vec<u64> {
        samples.iter().map(|sample| (NOW_MS - sample.time_ms) / MINUTE_MS).collect()
    }

    #[test]
    fn archive_keeps_one_day_of_minutes_and_30_days_of_ten_minutes() {
        let mut archive = SampleArchive::default();
        let mut file = vec![0; FILE_BYTES];
        fill_archive(&mut archive, &mut file, NOW_MS - 40 * DAY_MS..NOW_MS + MINUTE_MS);
        let minutes = archive.samples_after(0, MINUTE_MS, NOW_MS);
        let longer = archive.samples_after(0, 10 * MINUTE_MS, NOW_MS);
        assert_eq!((minutes.len(), longer.len()), (1_440, 4_320));
        assert!(minutes.iter().all(|sample| sample.connections == 5), "the mean: {minutes:?}");
        assert!(minutes.is_sorted_by_key(|sample| sample.time_ms));
        assert_eq!(archive.samples_after(NOW_MS - 5 * MINUTE_MS, MINUTE_MS, NOW_MS).len(), 5);
        assert_eq!(downsample(&longer, DAY_MS).len(), 31);
    }

    #[test]
    fn samples_and_totals_survive_restart() {
        let mut archive = SampleArchive::default();
        let mut file = vec![0; FILE_BYTES];
        fill_archive(&mut archive, &mut file, NOW_MS - 60 * MINUTE_MS..NOW_MS - 30 * MINUTE_MS);
        let mut again = SampleArchive::parse(&file);
        assert_eq!(again.samples_after(0, MINUTE_MS, NOW_MS), archive.samples_after(0, MINUTE_MS, NOW_MS));
        fill_archive(&mut again, &mut file, NOW_MS - 20 * MINUTE_MS..NOW_MS);
        let all = again.samples_after(0, MINUTE_MS, NOW_MS);
        assert!(all.len() >= 48 && all.is_sorted_by_key(|sample| sample.messages_received), "{all:?}");
    }

    /// Runs a process with 100 connections and one message per millisecond during these `seconds` after `NOW_MS`.
    fn run_process(file: &mut [u8], seconds: std::ops::Range<u64>, stops_gracefully: bool) {
        let mut archive = SampleArchive::parse(file);
        let samples =
            seconds.clone().step_by(5).map(|at| sample(NOW_MS + at * 1_000, 100, (at - seconds.start) * 1_000));
        let mut writes: Vec<_> = samples.flat_map(|sample| archive.add(&sample)).collect();
        if stops_gracefully {
            writes.extend(archive.store_current_minute());
        }
        writes.iter().for_each(|(offset, record)| file[*offset as usize..][..RECORD_BYTES].copy_from_slice(record));
    }

    /// Returns each stored minute since `NOW_MS` with its messages per second, which are unknown after a gap.
    fn rates_by_minute(file: &[u8]) -> Vec<(u64, Option<u64>)> {
        let minutes = SampleArchive::parse(file).samples_after(0, MINUTE_MS, NOW_MS + DAY_MS / 2);
        let rate = |(start, end): (&ActivitySample, &ActivitySample)| {
            let is_adjacent = start.time_ms / MINUTE_MS + 1 == end.time_ms / MINUTE_MS;
            let rate = (end.messages_received - start.messages_received) * 1_000 / (end.time_ms - start.time_ms);
            ((end.time_ms - NOW_MS) / MINUTE_MS, is_adjacent.then_some(rate))
        };
        minutes.iter().zip(&minutes[1..]).map(rate).collect()
    }

    #[test]
    fn graceful_restart_loses_only_its_own_seconds_and_a_crash_leaves_a_gap() {
        let mut file = vec![0; FILE_BYTES];
        run_process(&mut file, 0..110, true);
        run_process(&mut file, 110..230, false);
        run_process(&mut file, 230..365, false);
        assert_eq!(rates_by_minute(&file), [(1, Some(916)), (2, Some(1_000)), (4, None), (5, Some(1_000))]);
    }

    #[test]
    fn upsampling_keeps_rates_and_gaps() {
        let minutes = [sample(55_000, 1, 0), sample(115_000, 2, 120), sample(235_000, 3, 500)];
        let samples = upsample(&minutes);
        assert_eq!(samples[1], sample(60_000, 2, 10));
        assert_eq!(samples[12..], minutes[1..]);
    }

    #[test]
    fn torn_write_loses_only_that_record() {
        let mut archive = SampleArchive::default();
        let mut file = vec![0; FILE_BYTES];
        fill_archive(&mut archive, &mut file, NOW_MS - 10 * MINUTE_MS..NOW_MS);
        let torn = slot_index(0, NOW_MS - 5 * MINUTE_MS);
        let whole = ages_in_minutes(&archive.samples_after(0, MINUTE_MS, NOW_MS));
        file[torn * RECORD_BYTES + 20..][..RECORD_BYTES - 20].fill(0);
        let left = ages_in_minutes(&SampleArchive::parse(&file).samples_after(0, MINUTE_MS, NOW_MS));
        assert_eq!(left.len(), whole.len() - 1);
        assert!(
            SampleArchive::parse(&file[..FILE_BYTES / 4]).samples_after(0, MINUTE_MS, NOW_MS).len() >= left.len() - 1
        );
    }

    #[test]
    fn temporary_clock_skew_loses_only_that_period() {
        for skewed_time in [NOW_MS - 400 * DAY_MS, NOW_MS + 400 * DAY_MS, NOW_MS + 3 * DAY_MS] {
            let mut archive = SampleArchive::default();
            let mut file = vec![0; FILE_BYTES];
            fill_archive(&mut archive, &mut file, NOW_MS - DAY_MS..NOW_MS - 20 * MINUTE_MS);
            fill_archive(&mut archive, &mut file, skewed_time..skewed_time + 10 * MINUTE_MS);
            fill_archive(&mut archive, &mut file, NOW_MS - 10 * MINUTE_MS..NOW_MS + MINUTE_MS);
            let minutes = archive.samples_after(0, MINUTE_MS, NOW_MS);
            assert!(minutes.len() >= 1_440 - 22, "{}", minutes.len());
            assert!(minutes.iter().all(|sample| sample.time_ms <= NOW_MS && sample.time_ms > NOW_MS - DAY_MS));
        }
    }

    #[test]
    fn file_of_an_earlier_version_lacks_only_the_newer_figures() {
        let sample =
            ActivitySample { time_ms: NOW_MS, connections: 3, queued: 7, timed_acks: 2, ..ActivitySample::default() };
        let mut archive = SampleArchive::default();
        archive.add(&sample);
        let mut file = vec![0; FILE_BYTES];
        for (offset, record) in archive.store_current_minute() {
            file[offset as usize..][..RECORD_BYTES].copy_from_slice(&record);
        }
        let read = |bytes: &[u8]| SampleArchive::parse(bytes).samples_after(0, MINUTE_MS, NOW_MS);
        assert_eq!(read(&file), [sample]);
        assert_eq!(read(&file[..FILE_BYTES / 2]), [ActivitySample { queued: 0, timed_acks: 0, ..sample }]);
    }
}
