//! The transport of a connection: a plain socket, or one with layers on it (TLS, WebSocket).
//!
//! A plain socket is read and written when the kernel reports it as ready, without a buffer in between. Layers cannot
//! report that: they are read and written whenever the task is woken, and the result is kept for the next call.

pub mod begun;
pub mod proxy_protocol;
pub mod tls;
pub mod websocket;

use std::io;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// TLS, WebSocket, or one on the other. The descriptor is that of the socket below them.
pub trait Layers: AsyncRead + AsyncWrite + AsFd + Send + Unpin {
    /// Whether the client has ended the stream in the way its layer has for that.
    fn has_said_goodbye(&self) -> bool {
        false
    }
}

pub enum Transport {
    Tcp(TcpStream),
    Layered(Box<Layered>),
}

pub struct Layered {
    layers: Box<dyn Layers>,
    /// Read and not yet asked for.
    ahead: BytesMut,
    ended: bool,
    /// Bytes that were written by [`Transport::poll_ready`], and that [`Transport::try_write`] has not reported yet.
    written: usize,
    unflushed: bool,
}

/// What a connection can go on with.
#[derive(Debug)]
pub enum Ready {
    Readable(io::Result<()>),
    Writable(io::Result<()>),
}

/// Bytes that are read from layers at once.
const READ: usize = 4 << 10;

/// Frees the memory of an empty buffer.
pub fn release(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

impl Transport {
    pub fn layered(layers: impl Layers + 'static) -> Self {
        let layers = Box::new(layers);
        let layered = Layered { layers, ahead: BytesMut::new(), ended: false, written: 0, unflushed: false };
        Transport::Layered(Box::new(layered))
    }

    /// Ready when there is something to read, if `reading`, or when some of the `unsent` bytes can be written. Until
    /// these are written, more may only be added at their end.
    pub fn poll_ready(&mut self, task: &mut Context<'_>, reading: bool, unsent: &[u8]) -> Poll<Ready> {
        match self {
            Transport::Tcp(stream) => {
                if reading && let Poll::Ready(ready) = stream.poll_read_ready(task) {
                    return Poll::Ready(Ready::Readable(ready));
                }
                if unsent.is_empty() { Poll::Pending } else { stream.poll_write_ready(task).map(Ready::Writable) }
            }
            Transport::Layered(layered) => layered.poll(task, reading, unsent),
        }
    }

    /// Whether [`Self::poll_ready`] has to be called although nothing is to be read or written.
    pub fn is_unflushed(&self) -> bool {
        match self {
            Transport::Tcp(_) => false,
            Transport::Layered(layered) => layered.unflushed,
        }
    }

    /// Whether there is more to read, or the stream has ended. This asks the kernel, as the runtime may not know of it
    /// yet.
    pub fn has_unread(&self) -> bool {
        let socket = match self {
            Transport::Tcp(stream) => stream.as_fd(),
            Transport::Layered(layered) if !layered.ahead.is_empty() => return true,
            Transport::Layered(layered) => layered.layers.as_fd(),
        };
        let mut asked = [PollFd::from_borrowed_fd(socket, PollFlags::IN)];
        poll(&mut asked, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Reads about `most` bytes, as far as they are there.
    ///
    /// # Errors
    /// `WouldBlock` when nothing is there; anything else ends the stream.
    pub fn try_read(&mut self, into: &mut BytesMut, most: usize) -> io::Result<usize> {
        match self {
            Transport::Tcp(stream) => {
                into.reserve(most);
                // Unlike `try_read`, this knows that nothing is left when a read did not fill its buffer, and saves the
                // next read. It needs no waker, as the task calls `poll_ready` before it sleeps.
                let mut task = Context::from_waker(Waker::noop());
                match pin!(stream.read_buf(into)).poll(&mut task) {
                    Poll::Ready(read) => read,
                    Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
                }
            }
            Transport::Layered(layered) => layered.try_read(into, most),
        }
    }

    /// # Errors
    /// `WouldBlock` when no more is taken now; anything else ends the stream.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Transport::Tcp(stream) => stream.try_write(bytes),
            Transport::Layered(layered) => layered.try_write(bytes),
        }
    }

    pub fn has_said_goodbye(&self) -> bool {
        match self {
            Transport::Tcp(_) => false,
            Transport::Layered(layered) => layered.layers.has_said_goodbye(),
        }
    }

    /// Writes the last bytes and closes.
    ///
    /// # Errors
    /// The client has gone.
    pub async fn close(&mut self, last: &[u8]) -> io::Result<()> {
        match self {
            Transport::Tcp(stream) => {
                stream.write_all(last).await?;
                stream.shutdown().await
            }
            Transport::Layered(layered) => {
                let rest = last.get(layered.written..).unwrap_or_default();
                layered.layers.write_all(rest).await?;
                layered.layers.shutdown().await
            }
        }
    }
}

impl Layered {
    fn poll(&mut self, task: &mut Context<'_>, reading: bool, unsent: &[u8]) -> Poll<Ready> {
        if self.unflushed
            && let Poll::Ready(flushed) = Pin::new(&mut self.layers).poll_flush(task)
        {
            self.unflushed = false;
            if flushed.is_err() {
                return Poll::Ready(Ready::Writable(flushed));
            }
        }
        if reading && let Poll::Ready(read) = self.poll_read(task) {
            return Poll::Ready(Ready::Readable(read));
        }
        let unsent = unsent.get(self.written..).unwrap_or_default();
        if !unsent.is_empty()
            && let Poll::Ready(written) = Pin::new(&mut self.layers).poll_write(task, unsent)
        {
            let written = written.map(|count| {
                self.written += count;
                self.unflushed = true;
            });
            return Poll::Ready(Ready::Writable(written));
        }
        Poll::Pending
    }

    fn poll_read(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() || self.ended {
            return Poll::Ready(Ok(()));
        }
        self.ahead.reserve(READ);
        let read = pin!(self.layers.read_buf(&mut self.ahead)).poll(task);
        release(&mut self.ahead);
        read.map_ok(|count| self.ended = count == 0)
    }

    fn try_read(&mut self, into: &mut BytesMut, most: usize) -> io::Result<usize> {
        let mut count = self.ahead.len();
        if into.is_empty() {
            *into = std::mem::take(&mut self.ahead);
        } else {
            into.extend_from_slice(&std::mem::take(&mut self.ahead));
        }
        // This needs no waker, as the task calls `poll_ready` before it sleeps.
        let mut task = Context::from_waker(Waker::noop());
        while count < most && !self.ended {
            into.reserve(READ.min(most - count));
            match pin!(self.layers.read_buf(into)).poll(&mut task) {
                // The bytes before an error are handled first, and a layer need not report it twice.
                Poll::Ready(Ok(0) | Err(_)) => self.ended = true,
                Poll::Ready(Ok(more)) => count += more,
                Poll::Pending => break,
            }
        }
        if count == 0 && !self.ended { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written > 0 {
            let count = self.written.min(bytes.len());
            self.written -= count;
            return Ok(count);
        }
        // This needs no waker, as the task calls `poll_ready` before it sleeps.
        let mut task = Context::from_waker(Waker::noop());
        let Poll::Ready(written) = Pin::new(&mut self.layers).poll_write(&mut task, bytes) else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        let count = written?;
        match Pin::new(&mut self.layers).poll_flush(&mut task) {
            Poll::Ready(flushed) => flushed?,
            Poll::Pending => self.unflushed = true,
        }
        Ok(count)
    }
}
