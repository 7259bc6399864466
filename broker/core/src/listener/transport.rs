//! The byte stream of a connection: a plain TCP socket, or TLS or WebSocket on top of one.
//!
//! A plain socket is read and written directly when the kernel reports readiness. Layered streams have no readiness
//! API, so they are read and written when the task is polled, and the result is kept for the next `try_read` or
//! `try_write`.

pub mod forwarded;
pub mod output;
pub mod peeked;
pub mod proxy_protocol;
pub mod tls;
pub mod websocket;

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::BytesMut;
use rollcall_util::net::TcpStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use output::OutputBuffer;

/// A stream on top of a TCP socket, or that socket itself.
pub trait HasSocket {
    fn socket(&self) -> &TcpStream;
}

impl HasSocket for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

/// A TLS or WebSocket stream, or WebSocket over TLS. Its file descriptor is that of the underlying socket.
pub trait LayeredStream: AsyncRead + AsyncWrite + HasSocket + Send + Unpin {
    /// Returns whether the client ended the stream with this layer's closing handshake.
    fn is_closed_gracefully(&self) -> bool {
        false
    }
}

/// A client's byte stream, with the same readiness-based interface for plain and layered connections.
pub enum Transport {
    Tcp(TcpStream),
    Layered(Box<LayeredTransport>),
}

/// Adapts a [`LayeredStream`] to the readiness-based interface of [`Transport`].
pub struct LayeredTransport {
    stream: Box<dyn LayeredStream>,
    /// Bytes that [`Transport::poll_ready`] has read and [`Transport::try_read`] has not returned yet.
    read_ahead: BytesMut,
    is_eof: bool,
    /// Bytes that [`Transport::poll_ready`] has written and [`Transport::try_write`] has not reported yet.
    unreported_bytes: usize,
    needs_flush: bool,
}

/// The direction in which a transport has become ready, or has failed.
#[derive(Debug)]
pub enum TransportReady {
    Readable(io::Result<()>),
    Writable(io::Result<()>),
}

/// The size of one read from a layered stream, and of the largest read through a per-thread buffer.
const READ_CHUNK_BYTES: usize = 4 << 10;
/// How much of shared payloads a layered stream is given at a time. It keeps a copy while its client does not read.
const MAX_LAYERED_COPY_BYTES: usize = 16 << 10;
/// The maximum number of slices in one write to a plain socket.
const MAX_SLICES_PER_WRITE: usize = 128;

/// Frees the memory of an empty buffer.
pub fn free_if_empty(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

/// Reads into a per-thread buffer, and appends what has arrived to `buffer`. For a single small packet, that copy is
/// cheaper than allocating and freeing room for `max_bytes`.
fn poll_small_read(
    stream: &mut TcpStream,
    cx: &mut Context<'_>,
    buffer: &mut BytesMut,
    max_bytes: usize,
) -> Poll<io::Result<usize>> {
    thread_local! {
        static CHUNK: RefCell<[u8; READ_CHUNK_BYTES]> = const { RefCell::new([0; READ_CHUNK_BYTES]) };
    }
    CHUNK.with_borrow_mut(|chunk| {
        let mut chunk = ReadBuf::new(&mut chunk[..max_bytes]);
        ready!(Pin::new(stream).poll_read(cx, &mut chunk))?;
        let bytes = chunk.filled();
        buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    })
}

impl HasSocket for Transport {
    fn socket(&self) -> &TcpStream {
        match self {
            Transport::Tcp(stream) => stream,
            Transport::Layered(layered) => layered.stream.socket(),
        }
    }
}

impl Transport {
    pub fn layered(stream: impl LayeredStream + 'static) -> Self {
        let stream = Box::new(stream);
        let layered = LayeredTransport {
            stream,
            read_ahead: BytesMut::new(),
            is_eof: false,
            unreported_bytes: 0,
            needs_flush: false,
        };
        Transport::Layered(Box::new(layered))
    }

    /// Polls for input, if `reading` is set, and for the ability to write some of `unsent`.
    ///
    /// A layered transport may already write part of `unsent` here. So until [`Self::try_write`] has reported those
    /// bytes, the caller may only append to them.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>, reading: bool, unsent: &OutputBuffer) -> Poll<TransportReady> {
        match self {
            Transport::Tcp(stream) => {
                if reading && let Poll::Ready(ready) = stream.poll_read_ready(cx) {
                    return Poll::Ready(TransportReady::Readable(ready));
                }
                if unsent.is_empty() {
                    Poll::Pending
                } else {
                    stream.poll_write_ready(cx).map(TransportReady::Writable)
                }
            }
            Transport::Layered(layered) => layered.poll(cx, reading, unsent),
        }
    }

    /// Returns whether the transport has buffered output, so that [`Self::poll_ready`] must be called even with nothing
    /// to read or write.
    pub fn needs_flush(&self) -> bool {
        match self {
            Transport::Tcp(_) => false,
            Transport::Layered(layered) => layered.needs_flush,
        }
    }

    /// Returns whether there is input to read, or the stream has ended.
    pub fn has_unread(&self) -> bool {
        match self {
            Transport::Tcp(stream) => stream.has_unread(),
            Transport::Layered(layered) => !layered.read_ahead.is_empty() || layered.stream.socket().has_unread(),
        }
    }

    /// Returns how many bytes have been read from the socket, including those of incomplete TLS records and WebSocket
    /// frames. The count wraps around.
    pub fn received_bytes(&self) -> u32 {
        match self {
            Transport::Tcp(stream) => stream.received_bytes(),
            Transport::Layered(layered) => layered.stream.socket().received_bytes(),
        }
    }

    /// Reads about `max_bytes` at most into `buffer`, without blocking. Returns 0 at the end of the stream.
    ///
    /// # Errors
    /// Returns `WouldBlock` if no input is available. Any other error ends the stream.
    pub fn try_read(&mut self, buffer: &mut BytesMut, max_bytes: usize) -> io::Result<usize> {
        match self {
            Transport::Tcp(stream) => {
                // Unlike `try_read`, these reads clear the readiness when they are short, which saves a system call. No
                // waker is needed, because the task calls `poll_ready` before it sleeps.
                let mut cx = Context::from_waker(Waker::noop());
                let read = if max_bytes <= READ_CHUNK_BYTES {
                    poll_small_read(stream, &mut cx, buffer, max_bytes)
                } else {
                    buffer.reserve(max_bytes);
                    pin!(stream.read_buf(buffer)).poll(&mut cx)
                };
                match read {
                    Poll::Ready(read) => read,
                    Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
                }
            }
            Transport::Layered(layered) => layered.try_read(buffer, max_bytes),
        }
    }

    /// Writes as many bytes as possible without blocking, and returns their number.
    ///
    /// # Errors
    /// Returns `WouldBlock` if nothing can be written now. Any other error ends the stream.
    pub fn try_write(&mut self, output: &OutputBuffer) -> io::Result<usize> {
        match self {
            Transport::Tcp(stream) => match output.as_contiguous() {
                Some(bytes) => stream.try_write(bytes),
                None => {
                    let slices: Vec<_> = output.chunks().take(MAX_SLICES_PER_WRITE).map(IoSlice::new).collect();
                    stream.try_write_vectored(&slices)
                }
            },
            Transport::Layered(layered) => layered.try_write(output),
        }
    }

    pub fn is_closed_gracefully(&self) -> bool {
        match self {
            Transport::Tcp(_) => false,
            Transport::Layered(layered) => layered.stream.is_closed_gracefully(),
        }
    }

    /// Writes `last` and shuts the stream down.
    ///
    /// # Errors
    /// Returns an error if the client has disconnected.
    pub async fn close(&mut self, last: &mut OutputBuffer) -> io::Result<()> {
        match self {
            Transport::Tcp(stream) => write_and_shut_down(stream, last).await,
            Transport::Layered(layered) => {
                last.advance(layered.unreported_bytes.min(last.len()));
                write_and_shut_down(&mut layered.stream, last).await
            }
        }
    }
}

async fn write_and_shut_down(stream: &mut (impl AsyncWrite + Unpin), output: &mut OutputBuffer) -> io::Result<()> {
    while !output.is_empty() {
        let first = output.join_first(MAX_LAYERED_COPY_BYTES);
        stream.write_all(&first).await?;
        output.advance(first.len());
    }
    stream.shutdown().await
}

impl LayeredTransport {
    fn poll(&mut self, cx: &mut Context<'_>, reading: bool, unsent: &OutputBuffer) -> Poll<TransportReady> {
        if self.needs_flush
            && let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(cx)
        {
            self.needs_flush = false;
            if flushed.is_err() {
                return Poll::Ready(TransportReady::Writable(flushed));
            }
        }
        if reading && let Poll::Ready(read) = self.poll_read(cx) {
            return Poll::Ready(TransportReady::Readable(read));
        }
        if unsent.is_empty() {
            return Poll::Pending;
        }
        if self.unreported_bytes > 0 {
            return Poll::Ready(TransportReady::Writable(Ok(())));
        }
        if let Poll::Ready(written) = self.poll_write(cx, unsent) {
            let written = written.map(|count| {
                self.unreported_bytes += count;
                self.needs_flush = true;
            });
            return Poll::Ready(TransportReady::Writable(written));
        }
        Poll::Pending
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, output: &OutputBuffer) -> Poll<io::Result<usize>> {
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        }
        Pin::new(&mut self.stream).poll_write(cx, &output.join_first(MAX_LAYERED_COPY_BYTES))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() || self.is_eof {
            return Poll::Ready(Ok(()));
        }
        self.read_ahead.reserve(READ_CHUNK_BYTES);
        let received_before = self.stream.socket().received_bytes();
        let read = pin!(self.stream.read_buf(&mut self.read_ahead)).poll(cx);
        free_if_empty(&mut self.read_ahead);
        if read.is_pending() && self.stream.socket().received_bytes() != received_before {
            // Part of a record or frame has arrived, which counts for the keep alive.
            return Poll::Ready(Ok(()));
        }
        // The layer may not report an error again.
        self.is_eof = matches!(read, Poll::Ready(Ok(0) | Err(_)));
        read.map_ok(drop)
    }

    fn try_read(&mut self, buffer: &mut BytesMut, max_bytes: usize) -> io::Result<usize> {
        let mut count = self.read_ahead.len();
        if buffer.is_empty() {
            *buffer = std::mem::take(&mut self.read_ahead);
        } else {
            buffer.extend_from_slice(&std::mem::take(&mut self.read_ahead));
        }
        // No waker is needed, because the task calls `poll_ready` before it sleeps.
        let mut cx = Context::from_waker(Waker::noop());
        while count < max_bytes && !self.is_eof {
            buffer.reserve(READ_CHUNK_BYTES.min(max_bytes - count));
            match pin!(self.stream.read_buf(buffer)).poll(&mut cx) {
                // Treat an error as the end of the stream: the bytes before it must be returned first, and the layer
                // may not report it again.
                Poll::Ready(Ok(0) | Err(_)) => self.is_eof = true,
                Poll::Ready(Ok(more)) => count += more,
                Poll::Pending => break,
            }
        }
        if count == 0 && !self.is_eof { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn try_write(&mut self, output: &OutputBuffer) -> io::Result<usize> {
        if self.unreported_bytes > 0 {
            let count = self.unreported_bytes.min(output.len());
            self.unreported_bytes -= count;
            return Ok(count);
        }
        // No waker is needed, because the task calls `poll_ready` before it sleeps.
        let mut cx = Context::from_waker(Waker::noop());
        let Poll::Ready(written) = self.poll_write(&mut cx, output) else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        let count = written?;
        match Pin::new(&mut self.stream).poll_flush(&mut cx) {
            Poll::Ready(flushed) => flushed?,
            Poll::Pending => self.needs_flush = true,
        }
        Ok(count)
    }
}
