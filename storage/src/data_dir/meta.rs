//! The meta file of a data directory. It is plain text, so that an operator can see which node the directory belongs
//! to.
//!
//! ```text
//! rollcall data format 2
//! node-id 00000000000000f7
//! cluster fleet
//! node node-0
//! crc32 89abcdef
//! ```
//!
//! The checksum covers all lines before it. Future formats must keep the form of the first line, and raise its number
//! whenever the format of any file changes. A higher number in another file is therefore damage.

use std::path::Path;

use super::error::{DataDirError, DataDirIdentity};

/// The only format that this version writes. Its snapshots refer to body files, whereas those of format 1 contain the bodies.
pub(super) const CURRENT_FORMAT: u32 = 2;
const FORMAT_LINE_PREFIX: &str = "rollcall data format ";
/// More than the size of the file with the longest names.
const MAX_META_BYTES: usize = 1024;

/// The contents of the meta file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DataDirMeta {
    pub(super) format: u32,
    pub(super) node_id: u64,
    pub(super) identity: DataDirIdentity,
}

impl DataDirMeta {
    /// Returns the text of the file, including its checksum.
    pub(super) fn render(&self) -> String {
        let DataDirIdentity { cluster, node } = &self.identity;
        let mut text = format!(
            "{FORMAT_LINE_PREFIX}{}\nnode-id {:016x}\ncluster {cluster}\nnode {node}\n",
            self.format, self.node_id
        );
        let crc = crc32fast::hash(text.as_bytes());
        text.push_str(&format!("crc32 {crc:08x}\n"));
        text
    }

    /// Parses and verifies the file, and corrects a single flipped bit. No other node has this file, but its checksum is
    /// strong enough to locate one bit. `path` is only used in errors.
    pub(super) fn parse_correcting_one_bit(path: &Path, bytes: &[u8]) -> Result<DataDirMeta, DataDirError> {
        let with_bit_flipped = |bit: usize| {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            DataDirMeta::parse(path, &flipped).ok()
        };
        let bits = if bytes.len() <= MAX_META_BYTES { bytes.len() * 8 } else { 0 };
        DataDirMeta::parse(path, bytes).or_else(|error| (0..bits).find_map(with_bit_flipped).ok_or(error))
    }

    fn parse(path: &Path, bytes: &[u8]) -> Result<DataDirMeta, DataDirError> {
        let damaged = || DataDirError::Damaged { path: path.to_path_buf() };
        let text = std::str::from_utf8(bytes).map_err(|_| damaged())?;
        let found: u32 = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix(FORMAT_LINE_PREFIX))
            .and_then(|format| format.parse().ok())
            .ok_or_else(damaged)?;
        if found > CURRENT_FORMAT {
            return Err(DataDirError::NewerFormat { path: path.to_path_buf(), found, known: CURRENT_FORMAT });
        }
        let meta = DataDirMeta::parse_fields(found, text).ok_or_else(damaged)?;
        // Comparing with a fresh rendering verifies the checksum and every other byte.
        if meta.render() == text { Ok(meta) } else { Err(damaged()) }
    }

    fn parse_fields(format: u32, text: &str) -> Option<DataDirMeta> {
        let mut lines = text.lines().skip(1);
        let node_id = u64::from_str_radix(lines.next()?.strip_prefix("node-id ")?, 16).ok()?;
        let cluster = lines.next()?.strip_prefix("cluster ")?.to_owned();
        let node = lines.next()?.strip_prefix("node ")?.to_owned();
        Some(DataDirMeta { format, node_id, identity: DataDirIdentity { cluster, node } })
    }
}
