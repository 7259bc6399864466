//! The server's end of a TLS connection. It has no buffers while the client is silent: with those of `tokio-rustls`, an
//! idle connection would take half as much memory again.

use std::error::Error;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;

use crate::listener::transport::{Layers, release};

/// Bytes that are read from the socket at once.
const READ: usize = 4 << 10;
/// Most bytes that may be read before a message is complete. The longest messages are those of handshakes with many
/// certificates.
const LONGEST: usize = 64 << 10;
/// Bytes that are encrypted at once, and then sent before more are.
const WRITE: usize = 64 << 10;
/// Most bytes that a record takes besides its content.
const OVERHEAD: usize = 64;
/// Bytes in a record, at most [RFC 8446 §5.1].
const RECORD: usize = 16 << 10;

pub struct TlsStream {
    socket: TcpStream,
    tls: UnbufferedServerConnection,
    /// Read from the socket and not yet handled: part of a record.
    incoming: BytesMut,
    /// Decrypted and not yet asked for.
    plain: BytesMut,
    /// Encrypted and not yet sent.
    outgoing: BytesMut,
    /// The client has announced that it sends no more.
    ended: bool,
    closed: bool,
    /// Why the connection is broken. rustls must not be asked again then: it would handle the same bytes once more.
    failure: Option<Box<rustls::Error>>,
}

/// What to do with the connection once all that has come is handled.
enum Wish<'a> {
    Read,
    Write(&'a [u8]),
    Close,
}

impl TlsStream {
    /// Shakes hands.
    ///
    /// # Errors
    /// The client has gone, or was refused and told so.
    pub async fn accept(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<Self> {
        let tls = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        let incoming = BytesMut::new();
        let plain = BytesMut::new();
        let outgoing = BytesMut::new();
        let mut stream =
            TlsStream { socket, tls, incoming, plain, outgoing, ended: false, closed: false, failure: None };
        while stream.tls.is_handshaking() {
            let shaken = std::future::poll_fn(|task| stream.poll_fill(task)).await;
            stream.flush().await?;
            shaken?;
        }
        Ok(stream)
    }

    /// Handles everything that has come, and then fulfils the wish.
    fn proceed(&mut self, wish: Wish<'_>) -> io::Result<()> {
        let mut is_done = false;
        // After an error, the only thing left to do is to send the client an alert.
        while !is_done && (self.failure.is_none() || self.tls.wants_write()) {
            let UnbufferedStatus { discard, state } = self.tls.process_tls_records(&mut self.incoming);
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        self.plain.extend_from_slice(record.map_err(io::Error::other)?.payload);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    if let Err(EncodeError::InsufficientSize(needed)) = data.encode(&mut []) {
                        append(&mut self.outgoing, needed.required_size, |room| data.encode(room))?;
                    }
                }
                // `outgoing` is sent before anything else.
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.ended = true,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    is_done = true;
                    match wish {
                        Wish::Read => {}
                        Wish::Write(plain) => {
                            let room = plain.len() + OVERHEAD * (1 + plain.len() / RECORD);
                            append(&mut self.outgoing, room, |room| traffic.encrypt(plain, room))?;
                        }
                        Wish::Close => append(&mut self.outgoing, OVERHEAD, |room| traffic.queue_close_notify(room))?,
                    }
                }
                Ok(_) => is_done = true,
                Err(error) => self.failure = Some(Box::new(error)),
            }
            // At most what is there: `advance` would panic otherwise, and a client must not be able to cause that.
            self.incoming.advance(discard.min(self.incoming.len()));
        }
        release(&mut self.incoming);
        self.check()
    }

    fn check(&self) -> io::Result<()> {
        self.failure.clone().map_or(Ok(()), |error| Err(io::Error::new(io::ErrorKind::InvalidData, *error)))
    }

    /// Reads once from the socket, and handles it.
    fn poll_fill(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check()?;
        self.incoming.reserve(READ);
        let read = pin!(self.socket.read_buf(&mut self.incoming)).poll(task);
        if read.is_pending() {
            release(&mut self.incoming);
        }
        if ready!(read)? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.proceed(Wish::Read)?;
        let is_too_long = self.incoming.len() > LONGEST;
        Poll::Ready(if is_too_long { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) })
    }

    fn poll_send(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            let count = ready!(Pin::new(&mut self.socket).poll_write(task, &self.outgoing))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outgoing.advance(count);
        }
        release(&mut self.outgoing);
        Poll::Ready(Ok(()))
    }
}

/// Has at most `room` bytes written to the end of the buffer.
fn append<E: Error + Send + Sync + 'static>(
    bytes: &mut BytesMut,
    room: usize,
    write: impl FnOnce(&mut [u8]) -> Result<usize, E>,
) -> io::Result<()> {
    let start = bytes.len();
    bytes.resize(start + room, 0);
    let written = write(&mut bytes[start..]);
    bytes.truncate(start + written.as_ref().map_or(0, |count| *count));
    written.map(drop).map_err(io::Error::other)
}

impl Layers for TlsStream {}

impl AsFd for TlsStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(mut self: Pin<&mut Self>, task: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.plain.is_empty() && !self.ended {
            let filled = ready!(self.poll_fill(task));
            // What came before a damaged record counts. The error is for the next call.
            if self.plain.is_empty() {
                filled?;
            }
        }
        let count = self.plain.len().min(into.remaining());
        into.put_slice(&self.plain[..count]);
        self.plain.advance(count);
        release(&mut self.plain);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(mut self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(task))?;
        let count = bytes.len().min(WRITE);
        self.proceed(Wish::Write(&bytes[..count]))?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.closed && self.failure.is_none() {
            self.closed = true;
            self.proceed(Wish::Close)?;
        }
        ready!(self.poll_send(task))?;
        Pin::new(&mut self.socket).poll_shutdown(task)
    }
}

#[cfg(test)]
mod tests;
