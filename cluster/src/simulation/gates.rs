//! Simulated network partitions, in which each direction between two nodes can be blocked separately.
//!
//! Data sent meanwhile arrives later and in order, as with TCP on a network that is interrupted for a while.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

#[derive(Default)]
struct NetworkGates {
    /// The blocked directions, as sender and receiver.
    blocked: BTreeSet<(IpAddr, IpAddr)>,
    /// The readers that are waiting for a direction to open.
    waiting: Vec<Waker>,
}

thread_local! {
    static GATES: RefCell<NetworkGates> = RefCell::default();
}

/// Blocks traffic from one node to another.
pub(super) fn block_traffic(from: IpAddr, to: IpAddr) {
    GATES.with_borrow_mut(|gates| gates.blocked.insert((from, to)));
}

/// Unblocks traffic from one node to another.
pub(super) fn unblock_traffic(from: IpAddr, to: IpAddr) {
    let waiting = GATES.with_borrow_mut(|gates| {
        gates.blocked.remove(&(from, to));
        std::mem::take(&mut gates.waiting)
    });
    waiting.into_iter().for_each(Waker::wake);
}

/// One end of a connection, whose reads stall while the incoming direction is blocked.
pub(super) struct GatedStream {
    stream: TcpStream,
    direction: (IpAddr, IpAddr),
}

impl GatedStream {
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        let direction = (stream.peer_addr()?.ip(), stream.local_addr()?.ip());
        Ok(GatedStream { stream, direction })
    }
}

impl AsyncRead for GatedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let direction = self.direction;
        let is_closed = GATES.with_borrow_mut(|gates| {
            let is_closed = gates.blocked.contains(&direction);
            if is_closed {
                gates.waiting.push(cx.waker().clone());
            }
            is_closed
        });
        if is_closed { Poll::Pending } else { Pin::new(&mut self.stream).poll_read(cx, buf) }
    }
}

impl AsyncWrite for GatedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
