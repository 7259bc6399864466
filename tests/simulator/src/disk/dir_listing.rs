//! The entries of a directory at one moment.
//!
//! Some seeds sync a directory of thousands of body files thousands of times, so a listing allocates nothing per entry.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::RawDir;

/// The size of the buffer into which the kernel writes entries.
const READ_BUFFER_BYTES: usize = 8 * 1024;

#[derive(Default)]
pub struct DirListing {
    names: Vec<u8>,
    /// The position of each name in `names`, with its inode number.
    entries: Vec<(Range<usize>, u64)>,
}

impl DirListing {
    /// Lists `dir`, except for the entry `excluded`.
    pub fn read(dir: &Path, excluded: &str) -> io::Result<Self> {
        let mut buffer = [MaybeUninit::uninit(); READ_BUFFER_BYTES];
        let mut reader = RawDir::new(File::open(dir)?, &mut buffer);
        let mut listing = Self::default();
        while let Some(entry) = reader.next().transpose()? {
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." && name != excluded.as_bytes() {
                let start = listing.names.len();
                listing.names.extend_from_slice(name);
                listing.entries.push((start..listing.names.len(), entry.ino()));
            }
        }
        Ok(listing)
    }

    /// Returns each name with its inode number, in the order of the file system.
    pub fn iter(&self) -> impl Iterator<Item = (&OsStr, u64)> {
        self.entries.iter().map(|(name, number)| (OsStr::from_bytes(&self.names[name.clone()]), *number))
    }
}
