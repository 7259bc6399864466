//! Counts what the kernel holds for sockets: output that the peer does not read, and input that this process does not.
//! cgroup v2 charges that memory to the process.

use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use rollcall_platform::send_queue_bytes;

static TOTAL_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns how much the kernel holds for the sockets of this process whose last write has blocked, or whose input waits.
pub fn kernel_buffer_bytes() -> u64 {
    TOTAL_BYTES.load(Ordering::Relaxed)
}

/// The share of one direction of one socket.
#[derive(Default)]
pub(super) struct KernelBuffer(AtomicU32);

impl KernelBuffer {
    /// Asks the kernel only when the socket becomes blocked, so a peer that keeps up costs no system call.
    #[inline]
    pub(super) fn record_write(&self, socket: &tokio::net::TcpStream, is_blocked: bool) {
        if is_blocked != (self.get() > 0) {
            self.set(if is_blocked { send_queue_bytes(socket.as_fd()) } else { 0 });
        }
    }

    pub(super) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, bytes: u32) {
        let previous = self.0.swap(bytes, Ordering::Relaxed);
        TOTAL_BYTES.fetch_add(u64::from(bytes).wrapping_sub(previous.into()), Ordering::Relaxed);
    }
}

impl Drop for KernelBuffer {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn data_for_a_stalled_reader_is_limited_and_counted_until_the_sockets_close() {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let writer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let reader = listener.accept().await.unwrap();
        writer.limit_unsent_bytes(16 << 10).unwrap();
        std::future::poll_fn(|cx| writer.poll_write_ready(cx)).await.unwrap();
        while writer.try_write(&[0; 4096]).is_ok() {}
        assert!((1..256 << 10).contains(&kernel_buffer_bytes()), "{}", kernel_buffer_bytes());
        let output_bytes = kernel_buffer_bytes();
        let input_bytes = reader.0.count_unread_input();
        assert!(input_bytes > 0 && kernel_buffer_bytes() == output_bytes + input_bytes as u64);
        drop((writer, reader));
        assert_eq!(kernel_buffer_bytes(), 0);
    }
}
