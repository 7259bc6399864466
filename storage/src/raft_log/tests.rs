//! Tests of the write-ahead log through its public interface, across restarts, crashes and disk failures, and their
//! helpers.

mod basics;
mod crash;
mod failing;
mod failure_callbacks;
mod freeing;
mod model;
mod zero_fill;

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc;

use super::record::DecodedRecord;
use super::segment::{SEGMENT_HEADER_BYTES, SEGMENT_SUFFIX, WalSegment};
use super::*;

/// Returns options with the smallest segment size, so that a few entries fill several segments. They allow a shortened
/// log, because tests truncate files to imitate torn writes.
fn small_options() -> RaftLogOptions {
    RaftLogOptions { segment_size_bytes: 4096, allow_shortened: true, ..RaftLogOptions::default() }
}

fn entries(range: Range<u64>, size: usize) -> Vec<(u64, Bytes)> {
    range.map(|index| (index, payload(index, size))).collect()
}

/// Returns `size` bytes that depend on `index`.
fn payload(index: u64, size: usize) -> Bytes {
    (0..size).map(|at| (index.wrapping_mul(31) as usize + at * 7) as u8).collect()
}

/// Appends entries and waits for the result.
fn append(log: &RaftLog, group: u32, entries: Vec<(u64, Bytes)>) -> io::Result<()> {
    let (tx, rx) = mpsc::channel();
    log.append(group, entries, move |result| tx.send(result).unwrap());
    rx.recv().unwrap()
}

/// Saves a vote and waits for the result.
fn vote(log: &RaftLog, group: u32, vote: &[u8]) -> io::Result<()> {
    let (tx, rx) = mpsc::channel();
    log.save_vote(group, Bytes::copy_from_slice(vote), move |result| tx.send(result).unwrap());
    rx.recv().unwrap()
}

fn read_all(log: &RaftLog, group: u32) -> Vec<(u64, Bytes)> {
    log.read(group, 0..u64::MAX, u64::MAX).unwrap()
}

/// Lists the segment files, oldest first.
fn segment_files(dir: &Path) -> Vec<PathBuf> {
    crate::disk::numbered_files(dir, SEGMENT_SUFFIX).unwrap().into_iter().map(|(_, path)| path).collect()
}

/// Returns the offset of each record in a segment, followed by the offset after the last one.
fn record_offsets(path: &Path) -> Vec<usize> {
    let number = path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let (segment, bytes) = WalSegment::open(path, number, &RaftLogOptions::default()).unwrap();
    let mut offsets = vec![SEGMENT_HEADER_BYTES];
    let mut at = SEGMENT_HEADER_BYTES;
    while let Some(found) = DecodedRecord::decode(&bytes[at..], segment.salt, at as u32) {
        at += found.size();
        offsets.push(at);
    }
    offsets
}

fn copy_dir(from: &Path, to: &Path) {
    for item in fs::read_dir(from).unwrap() {
        let path = item.unwrap().path();
        fs::copy(&path, to.join(path.file_name().unwrap())).unwrap();
    }
}
