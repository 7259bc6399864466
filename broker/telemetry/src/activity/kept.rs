//! Coarse samples of the last 30 days. They are in a file too, and so outlast a restart.
//!
//! Each period has its place in the file, which follows from the time alone. So a clock that was wrong for an hour spoils
//! an hour's places, and no more; what seems to be from the future is left out until its time has come and replaces it.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rollcall_proto::schema::node::ActivitySample;

pub const MINUTE: u64 = 60_000;
/// Of each period in milliseconds, so many are kept: a day of minutes, and 30 days of ten minutes.
pub const TIERS: [(u64, usize); 2] = [(MINUTE, 1_440), (10 * MINUTE, 4_320)];
/// Eight numbers and their checksum.
const RECORD: usize = 8 * 8 + 4;
const SIZE: usize = (TIERS[0].1 + TIERS[1].1) * RECORD;

/// Where a record belongs in the file.
pub type Change = (u64, [u8; RECORD]);

/// The samples of one period so far.
#[derive(Clone, Copy, Default)]
struct Period {
    last: ActivitySample,
    connections: u64,
    count: u64,
}

impl Period {
    fn with(self, last: &ActivitySample) -> Self {
        Period { last: *last, connections: self.connections + last.connections, count: self.count + 1 }
    }

    /// One sample for all: the mean of the connections, and the latest of everything else.
    fn sample(&self) -> ActivitySample {
        ActivitySample { connections: (self.connections + self.count / 2) / self.count.max(1), ..self.last }
    }

    fn has(&self, at: u64, length: u64) -> bool {
        self.count > 0 && self.last.at / length == at / length
    }
}

/// One sample for each `step`, which is in milliseconds.
pub fn thinned(samples: &[ActivitySample], step: u64) -> Vec<ActivitySample> {
    let step = step.max(1);
    let periods = samples.chunk_by(|one, next| one.at / step == next.at / step);
    periods.map(|period| period.iter().fold(Period::default(), Period::with).sample()).collect()
}

pub struct Kept {
    /// Of all tiers, one after the other. Those that are empty have the time 0.
    places: Vec<ActivitySample>,
    /// What was counted before this start of the node, so that totals go on.
    before: ActivitySample,
    present: [Period; 2],
}

impl Default for Kept {
    fn default() -> Self {
        Kept::parse(&[])
    }
}

impl Kept {
    /// Opens the file or creates it.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn open(path: &Path) -> io::Result<(File, Kept)> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = Vec::with_capacity(SIZE);
        (&file).take(SIZE as u64).read_to_end(&mut bytes)?;
        if bytes.len() < SIZE {
            // Written in full now, so that later on a full disk has room for it.
            bytes.resize(SIZE, 0);
            file.write_all_at(&bytes, 0)?;
        }
        Ok((file, Kept::parse(&bytes)))
    }

    /// Records that are damaged or in a wrong place count as empty.
    fn parse(bytes: &[u8]) -> Self {
        let mut records = bytes.chunks_exact(RECORD);
        let mut places: Vec<ActivitySample> = Vec::with_capacity(TIERS[0].1 + TIERS[1].1);
        for (tier, (_, count)) in TIERS.iter().enumerate() {
            for place in 0..*count {
                let found = records.next().and_then(decode);
                places.push(found.filter(|sample| place_of(tier, sample.at) == place).unwrap_or_default());
            }
        }
        let most = |field: fn(&ActivitySample) -> u64| places.iter().map(field).max().unwrap_or_default();
        let before = ActivitySample {
            messages_received: most(|sample| sample.messages_received),
            messages_sent: most(|sample| sample.messages_sent),
            bytes_received: most(|sample| sample.bytes_received),
            bytes_sent: most(|sample| sample.bytes_sent),
            cpu: most(|sample| sample.cpu),
            ..ActivitySample::default()
        };
        Kept { places, before, present: Default::default() }
    }

    /// Takes a sample whose totals are those since the start of the node. Returns what has to be written.
    pub fn add(&mut self, sample: &ActivitySample) -> Vec<Change> {
        let sample = ActivitySample {
            messages_received: self.before.messages_received + sample.messages_received,
            messages_sent: self.before.messages_sent + sample.messages_sent,
            bytes_received: self.before.bytes_received + sample.bytes_received,
            bytes_sent: self.before.bytes_sent + sample.bytes_sent,
            cpu: self.before.cpu + sample.cpu,
            ..*sample
        };
        let [minute, longer] = &mut self.present;
        if minute.count == 0 || minute.has(sample.at, MINUTE) {
            *minute = minute.with(&sample);
            return Vec::new();
        }
        let whole = minute.sample();
        *minute = Period::default().with(&sample);
        let begun = if longer.has(whole.at, TIERS[1].0) { *longer } else { Period::default() };
        *longer = begun.with(&whole);
        let longer = longer.sample();
        vec![self.put(0, whole), self.put(1, longer)]
    }

    fn put(&mut self, tier: usize, sample: ActivitySample) -> Change {
        let place = place_of(tier, sample.at) + if tier == 0 { 0 } else { TIERS[0].1 };
        self.places[place] = sample;
        ((place * RECORD) as u64, encode(&sample))
    }

    /// The samples after that time, the oldest first: of minutes if `step` is shorter than ten of them. Times are in
    /// milliseconds.
    pub fn after(&self, after: u64, step: u64, now: u64) -> Vec<ActivitySample> {
        let (minutes, longer) = self.places.split_at(TIERS[0].1);
        let (places, (length, count)) = if step < TIERS[1].0 { (minutes, TIERS[0]) } else { (longer, TIERS[1]) };
        let oldest = after.max(now.saturating_sub(length * count as u64));
        let mut found: Vec<_> =
            places.iter().filter(|sample| sample.at > oldest && sample.at <= now).copied().collect();
        found.sort_unstable_by_key(|sample| sample.at);
        found
    }
}

fn place_of(tier: usize, at: u64) -> usize {
    let (length, count) = TIERS[tier];
    (at / length) as usize % count
}

fn encode(sample: &ActivitySample) -> [u8; RECORD] {
    let ActivitySample { at, connections, messages_received, messages_sent, bytes_received, bytes_sent, cpu, memory } =
        *sample;
    let numbers = [at, connections, messages_received, messages_sent, bytes_received, bytes_sent, cpu, memory];
    let mut record = [0; RECORD];
    record.chunks_exact_mut(8).zip(numbers).for_each(|(bytes, number)| bytes.copy_from_slice(&number.to_le_bytes()));
    let sum = crc32fast::hash(&record[..RECORD - 4]);
    record[RECORD - 4..].copy_from_slice(&sum.to_le_bytes());
    record
}

fn decode(record: &[u8]) -> Option<ActivitySample> {
    let (numbers, sum) = record.split_at(RECORD - 4);
    let mut numbers = numbers.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes));
    let mut next = || numbers.next();
    let sample = ActivitySample {
        at: next()?,
        connections: next()?,
        messages_received: next()?,
        messages_sent: next()?,
        bytes_received: next()?,
        bytes_sent: next()?,
        cpu: next()?,
        memory: next()?,
    };
    (sample.at > 0 && crc32fast::hash(&record[..RECORD - 4]).to_le_bytes() == sum).then_some(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 1_440 * MINUTE;

    fn sample(at: u64, connections: u64, messages_received: u64) -> ActivitySample {
        ActivitySample { at, connections, messages_received, ..ActivitySample::default() }
    }

    /// A sample every 30 s from one time to the other, and their records in a file.
    fn run(kept: &mut Kept, file: &mut [u8], times: std::ops::Range<u64>) {
        for (number, at) in times.step_by(30_000).enumerate() {
            for (place, record) in kept.add(&sample(at, 10 * (number as u64 % 2), number as u64)) {
                file[place as usize..][..RECORD].copy_from_slice(&record);
            }
        }
    }

    fn times(samples: &[ActivitySample]) -> Vec<u64> {
        samples.iter().map(|sample| (NOW - sample.at) / MINUTE).collect()
    }

    #[test]
    fn a_day_of_minutes_and_30_days_of_ten_minutes_stay() {
        let mut kept = Kept::default();
        let mut file = vec![0; SIZE];
        run(&mut kept, &mut file, NOW - 40 * DAY..NOW + MINUTE);
        let minutes = kept.after(0, MINUTE, NOW);
        let longer = kept.after(0, 10 * MINUTE, NOW);
        assert_eq!((minutes.len(), longer.len()), (1_440, 4_320));
        assert!(minutes.iter().all(|sample| sample.connections == 5), "the mean: {minutes:?}");
        assert!(minutes.is_sorted_by_key(|sample| sample.at));
        assert_eq!(kept.after(NOW - 5 * MINUTE, MINUTE, NOW).len(), 5);
        assert_eq!(thinned(&longer, DAY).len(), 31);
    }

    #[test]
    fn a_restart_loses_nothing_and_totals_go_on() {
        let mut kept = Kept::default();
        let mut file = vec![0; SIZE];
        run(&mut kept, &mut file, NOW - 60 * MINUTE..NOW - 30 * MINUTE);
        let mut again = Kept::parse(&file);
        assert_eq!(again.after(0, MINUTE, NOW), kept.after(0, MINUTE, NOW));
        run(&mut again, &mut file, NOW - 20 * MINUTE..NOW);
        let all = again.after(0, MINUTE, NOW);
        assert!(all.len() >= 48 && all.is_sorted_by_key(|sample| sample.messages_received), "{all:?}");
    }

    #[test]
    fn a_record_that_was_written_half_is_the_only_one_that_is_missing() {
        let mut kept = Kept::default();
        let mut file = vec![0; SIZE];
        run(&mut kept, &mut file, NOW - 10 * MINUTE..NOW);
        let torn = place_of(0, NOW - 5 * MINUTE);
        let whole = times(&kept.after(0, MINUTE, NOW));
        file[torn * RECORD + 20..][..RECORD - 20].fill(0);
        let left = times(&Kept::parse(&file).after(0, MINUTE, NOW));
        assert_eq!(left.len(), whole.len() - 1);
        assert!(Kept::parse(&file[..SIZE / 2]).after(0, MINUTE, NOW).len() >= left.len() - 1);
    }

    #[test]
    fn a_clock_that_was_wrong_for_a_while_costs_no_more_than_that_while() {
        for wrong in [NOW - 400 * DAY, NOW + 400 * DAY, NOW + 3 * DAY] {
            let mut kept = Kept::default();
            let mut file = vec![0; SIZE];
            run(&mut kept, &mut file, NOW - DAY..NOW - 20 * MINUTE);
            run(&mut kept, &mut file, wrong..wrong + 10 * MINUTE);
            run(&mut kept, &mut file, NOW - 10 * MINUTE..NOW + MINUTE);
            let minutes = kept.after(0, MINUTE, NOW);
            assert!(minutes.len() >= 1_440 - 22, "{}", minutes.len());
            assert!(minutes.iter().all(|sample| sample.at <= NOW && sample.at > NOW - DAY));
        }
    }
}
