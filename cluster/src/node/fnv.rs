//! The 64-bit FNV-1a hash, for comparing data between nodes. It is the same in every version, and is not meant to resist
//! an attacker.

use std::io;

/// Hashes the bytes that are written to it.
pub(crate) struct FnvHasher(pub u64);

impl Default for FnvHasher {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl FnvHasher {
    pub(crate) fn add(&mut self, bytes: &[u8]) -> u64 {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.0
    }
}

impl io::Write for FnvHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
