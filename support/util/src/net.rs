//! TCP sockets: Tokio's, or those of the [simulator](rollcall_platform::environment).

#![expect(clippy::disallowed_methods, reason = "this is the replacement")]

mod kernel_buffer;

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use rollcall_platform::environment::{SimulatedListener, SimulatedStream, simulator};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpSocket;

use kernel_buffer::KernelBuffer;
pub use kernel_buffer::kernel_buffer_bytes;

/// The number of connections that the kernel queues until they are accepted.
const LISTEN_BACKLOG: u32 = 4_096;

/// Converts an IPv4-mapped address (`::ffff:192.0.2.1`), as a dual-stack socket reports it, to IPv4.
pub fn canonical_address(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// A listening socket.
pub enum TcpListener {
    System(tokio::net::TcpListener),
    Simulated(Box<dyn SimulatedListener>),
}

impl TcpListener {
    /// Binds a socket with `SO_REUSEADDR`.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        if let Some(simulator) = simulator() {
            return simulator.bind(address).map(Self::Simulated);
        }
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        Self::listen(socket, address)
    }

    /// Binds a socket for IPv6 only, which leaves the port free for IPv4.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn bind_ipv6_only(address: SocketAddr) -> io::Result<Self> {
        let socket = TcpSocket::new_v6()?;
        SockRef::from(&socket).set_only_v6(true)?;
        Self::listen(socket, address)
    }

    fn listen(socket: TcpSocket, address: SocketAddr) -> io::Result<Self> {
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(LISTEN_BACKLOG).map(Self::System)
    }

    /// Waits for a connection, and returns it with its peer's [canonical address](canonical_address). This is cancel safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::System(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((TcpStream::new(Socket::System(stream)), canonical_address(peer)))
            }
            Self::Simulated(listener) => {
                let (stream, peer) = poll_fn(|cx| listener.poll_accept(cx)).await;
                Ok((TcpStream::new(Socket::Simulated(stream)), peer))
            }
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }
}

/// A TCP connection. Its methods behave like those of [`tokio::net::TcpStream`].
pub struct TcpStream {
    socket: Socket,
    received_bytes: u32,
    blocked_output: KernelBuffer,
    unread_input: KernelBuffer,
}

enum Socket {
    System(tokio::net::TcpStream),
    Simulated(Box<dyn SimulatedStream>),
}

impl TcpStream {
    fn new(socket: Socket) -> Self {
        TcpStream {
            socket,
            received_bytes: 0,
            blocked_output: KernelBuffer::default(),
            unread_input: KernelBuffer::default(),
        }
    }

    /// Returns the kernel's socket, unless this one is simulated.
    pub fn system_socket(&self) -> Option<&tokio::net::TcpStream> {
        match &self.socket {
            Socket::System(stream) => Some(stream),
            Socket::Simulated(_) => None,
        }
    }

    /// Returns how many bytes have been read. The count wraps around.
    pub fn received_bytes(&self) -> u32 {
        self.received_bytes
    }

    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        match simulator() {
            None => tokio::net::TcpStream::connect(address).await.map(Socket::System).map(Self::new),
            Some(simulator) => simulator.connect(address).await.map(Socket::Simulated).map(Self::new),
        }
    }

    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match &self.socket {
            Socket::System(stream) => stream.set_nodelay(nodelay),
            Socket::Simulated(_) => Ok(()),
        }
    }

    /// Keeps the kernel from holding much more than `max_bytes` that it cannot send yet.
    pub fn limit_unsent_bytes(&self, max_bytes: u32) -> io::Result<()> {
        self.system_socket().map_or(Ok(()), |stream| rollcall_platform::limit_unsent_bytes(stream.as_fd(), max_bytes))
    }

    /// Asks the kernel how much input waits, and adds that to [`kernel_buffer_bytes`] until the next call or
    /// [`Self::forget_unread_input`].
    pub fn count_unread_input(&self) -> usize {
        let bytes = self.system_socket().and_then(|stream| rustix::io::ioctl_fionread(stream).ok());
        self.unread_input.set(bytes.unwrap_or_default() as u32);
        self.unread_input.get() as usize
    }

    #[inline]
    pub fn forget_unread_input(&self) {
        if self.unread_input.get() > 0 {
            self.unread_input.set(0);
        }
    }

    /// Sets how much input the kernel may hold. It no longer adapts that size by itself afterwards.
    pub fn set_receive_buffer_bytes(&self, bytes: usize) -> io::Result<()> {
        self.system_socket().map_or(Ok(()), |stream| SockRef::from(stream).set_recv_buffer_size(bytes))
    }

    /// Makes the connection fail once the peer has taken none of the pending output for `timeout`.
    pub fn set_stall_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.system_socket().map_or(Ok(()), |stream| rollcall_platform::set_stall_timeout(stream.as_fd(), timeout))
    }

    /// Has the kernel probe the peer after `idle` without traffic, and give up after about as long again.
    pub fn enable_keepalive(&self, idle: Duration) -> io::Result<()> {
        const PROBE_COUNT: u32 = 6;
        /// The kernel counts in whole seconds.
        const MIN_DELAY: Duration = Duration::from_secs(1);
        let Some(stream) = self.system_socket() else { return Ok(()) };
        let interval = (idle / PROBE_COUNT).max(MIN_DELAY);
        let probes =
            TcpKeepalive::new().with_time(idle.max(MIN_DELAY)).with_interval(interval).with_retries(PROBE_COUNT);
        SockRef::from(stream).set_tcp_keepalive(&probes)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.socket {
            Socket::System(stream) => stream.local_addr().map(canonical_address),
            Socket::Simulated(stream) => Ok(stream.local_addr()),
        }
    }

    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.socket {
            Socket::System(stream) => stream.peek(buffer).await,
            Socket::Simulated(stream) => {
                let bytes = poll_fn(|cx| stream.poll_peek(cx, buffer.len())).await?;
                buffer[..bytes.len()].copy_from_slice(&bytes);
                Ok(bytes.len())
            }
        }
    }

    /// Returns whether there is input to read, or the stream has ended. It polls the kernel directly, because the
    /// runtime may not have seen the readiness event yet.
    pub fn has_unread(&self) -> bool {
        match &self.socket {
            Socket::System(stream) => {
                let mut poll_fds = [PollFd::from_borrowed_fd(stream.as_fd(), PollFlags::IN)];
                poll(&mut poll_fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
            }
            Socket::Simulated(stream) => stream.is_readable(),
        }
    }

    /// Returns whether the peer has closed or reset the connection, even if there is unread input before that.
    pub fn has_peer_closed(&self) -> bool {
        match &self.socket {
            Socket::System(stream) => rollcall_platform::has_peer_closed(stream.as_fd()),
            Socket::Simulated(stream) => stream.has_peer_closed(),
        }
    }

    /// Returns a lower bound of the time since data last arrived, whenever that data was read.
    pub fn time_since_last_data(&self) -> Duration {
        match &self.socket {
            Socket::System(stream) => rollcall_platform::time_since_last_data(stream.as_fd()),
            Socket::Simulated(stream) => stream.time_since_last_data(),
        }
    }

    /// Discards all input until the stream ends or fails.
    pub async fn discard_input(&self) {
        while poll_fn(|cx| self.poll_read_ready(cx)).await.is_ok() {
            match self.try_discard() {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => return,
            }
        }
    }

    fn try_discard(&self) -> io::Result<usize> {
        const CHUNK_BYTES: usize = 16 << 10;
        match &self.socket {
            Socket::System(stream) => stream.try_read(&mut [0; CHUNK_BYTES]),
            Socket::Simulated(stream) => match stream.poll_peek(&mut Context::from_waker(Waker::noop()), CHUNK_BYTES) {
                Poll::Ready(bytes) => bytes.map(|bytes| bytes.len()).inspect(|count| stream.consume(*count)),
                Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
            },
        }
    }

    #[inline]
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.socket {
            Socket::System(stream) => stream.poll_read_ready(cx),
            Socket::Simulated(stream) => stream.poll_peek(cx, 0).map(|_| Ok(())),
        }
    }

    #[inline]
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.socket {
            Socket::System(stream) => {
                let ready = stream.poll_write_ready(cx);
                self.blocked_output.record_write(stream, ready.is_pending());
                ready
            }
            Socket::Simulated(stream) => stream.poll_write(cx, &[]).map(|_| Ok(())),
        }
    }

    #[inline]
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.socket {
            Socket::System(stream) => {
                let written = stream.try_write(bytes);
                self.blocked_output.record_write(stream, written.is_err());
                written
            }
            Socket::Simulated(stream) => match stream.poll_write(&mut Context::from_waker(Waker::noop()), bytes) {
                Poll::Ready(written) => written,
                Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
            },
        }
    }

    /// Like [`Self::try_write`], for bytes in several slices, none of which may be empty.
    ///
    /// # Errors
    /// The same.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.socket {
            Socket::System(stream) => {
                let written = stream.try_write_vectored(slices);
                self.blocked_output.record_write(stream, written.is_err());
                written
            }
            Socket::Simulated(_) => slices.first().map_or(Ok(0), |first| self.try_write(first)),
        }
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = into.filled().len();
        match &mut this.socket {
            Socket::System(stream) => ready!(Pin::new(stream).poll_read(cx, into))?,
            Socket::Simulated(stream) => {
                let bytes = ready!(stream.poll_peek(cx, into.remaining()))?;
                into.put_slice(&bytes);
                stream.consume(bytes.len());
            }
        }
        this.received_bytes = this.received_bytes.wrapping_add((into.filled().len() - filled_before) as u32);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.socket {
            Socket::System(stream) => {
                let written = Pin::new(&mut *stream).poll_write(cx, bytes);
                this.blocked_output.record_write(stream, written.is_pending());
                written
            }
            Socket::Simulated(stream) => stream.poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.socket {
            Socket::System(stream) => {
                let written = Pin::new(&mut *stream).poll_write_vectored(cx, parts);
                this.blocked_output.record_write(stream, written.is_pending());
                written
            }
            Socket::Simulated(stream) => {
                let parts: Vec<&[u8]> = parts.iter().map(|part| &**part).collect();
                stream.poll_write(cx, &parts.concat())
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::System(stream) => Pin::new(stream).poll_shutdown(cx),
            Socket::Simulated(stream) => {
                stream.shutdown();
                Poll::Ready(Ok(()))
            }
        }
    }
}
