//! Finds the intact records of a body file that has lost its table, which is what a truncation destroys first.
//!
//! A record has no header, and the sizes of the bodies that are no longer needed are unknown. But the snapshot has the id and
//! the size of each live body, and a record's checksum covers both. So a window of that size slides over the file until
//! the checksum before it matches.

use bytes::Bytes;

use super::file::{CRC_BYTES, checksum};

/// The search ends after this many bodies in a row are not found. Each of them costs a pass over the rest of the file.
const MAX_CONSECUTIVE_MISSES: usize = 64;

/// Returns those of the bodies `wanted` that `content` has intact. They are given by id and size, in ascending order.
///
/// One in four billion positions matches a checksum by chance, so `is_valid` must confirm each body.
pub(super) fn find_bodies(
    content: &Bytes,
    file_id: u64,
    wanted: impl Iterator<Item = (u64, usize)>,
    is_valid: impl Fn(Bytes) -> bool,
) -> Vec<(u64, Bytes)> {
    let mut found = Vec::new();
    let mut offset = 0;
    let mut misses = 0;
    for (id, len) in wanted {
        let body_at = |start: usize| content.slice(offset + start + CRC_BYTES..offset + start + CRC_BYTES + len);
        match find_record(&content[offset..], file_id, id, len, |start| is_valid(body_at(start))) {
            Some(start) => {
                found.push((id, body_at(start)));
                offset += start + CRC_BYTES + len;
                misses = 0;
            }
            None if misses == MAX_CONSECUTIVE_MISSES => break,
            None => misses += 1,
        }
    }
    found
}

/// Returns the first offset at which `content` has a record of the body `id` that `is_valid` accepts.
fn find_record(content: &[u8], file_id: u64, id: u64, len: usize, is_valid: impl Fn(usize) -> bool) -> Option<usize> {
    let last_start = content.len().checked_sub(CRC_BYTES + len)?;
    let is_match = |start: usize, crc: u32| content[start..start + CRC_BYTES] == crc.to_le_bytes() && is_valid(start);
    let first_crc = u32::from_le_bytes(checksum(file_id, id, &content[CRC_BYTES..CRC_BYTES + len]));
    if is_match(0, first_crc) {
        return Some(0);
    }
    // A CRC is affine: the checksum of a window is that of as many zeros, plus a part that is linear in the window's bytes.
    // Only that part changes as the window slides.
    let crc_of_zeros = u32::from_le_bytes(checksum(file_id, id, &vec![0; len]));
    let entering = linear_parts(0);
    let leaving = linear_parts(len);
    let mut linear_part = first_crc ^ crc_of_zeros;
    (1..=last_start).find(|start| {
        let leaving_byte = content[start + CRC_BYTES - 1];
        let entering_byte = content[start + CRC_BYTES + len - 1];
        linear_part = entering[usize::from(linear_part as u8 ^ entering_byte)] ^ linear_part >> 8;
        linear_part ^= leaving[usize::from(leaving_byte)];
        is_match(*start, linear_part ^ crc_of_zeros)
    })
}

/// Returns for each value of a byte what it adds to the CRC of a message in which `trailing_bytes` follow it.
fn linear_parts(trailing_bytes: usize) -> [u32; 256] {
    let mut message = vec![0; 1 + trailing_bytes];
    let crc_of_zeros = crc32fast::hash(&message);
    let of_bit: [u32; 8] = std::array::from_fn(|bit| {
        message[0] = 1 << bit;
        crc32fast::hash(&message) ^ crc_of_zeros
    });
    std::array::from_fn(|byte| (0..8).filter(|bit| byte >> bit & 1 == 1).fold(0, |sum, bit| sum ^ of_bit[bit]))
}
