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

use crate::listener::transport::{LayeredStream, free_if_empty};

/// Bytes that are read from the socket at once.
const READ_CHUNK_BYTES: usize = 4 << 10;
/// Most bytes that may be read before a message is complete. The longest messages are those of handshakes with many
/// certificates.
const MAX_INCOMPLETE_MESSAGE_BYTES: usize = 64 << 10;
/// Bytes that are encrypted at once, and then sent before more are.
const WRITE_CHUNK_BYTES: usize = 64 << 10;
/// Most bytes that a record takes besides its content.
const MAX_RECORD_OVERHEAD_BYTES: usize = 64;
/// Bytes in a record, at most [RFC 8446 §5.1].
const MAX_RECORD_BYTES: usize = 16 << 10;

pub struct TlsStream {
    socket: TcpStream,
    tls: UnbufferedServerConnection,
    /// Read from the socket and not yet handled: part of a record.
    incoming: BytesMut,
    /// Decrypted and not yet asked for.
    plaintext: BytesMut,
    /// Encrypted and not yet sent.
    outgoing: BytesMut,
    /// The client has announced that it sends no more.
    peer_closed: bool,
    close_notify_queued: bool,
    /// Why the connection is broken. rustls must not be asked again then: it would handle the same bytes once more.
    failure: Option<Box<rustls::Error>>,
}

/// What to do with the connection once all that has come is handled.
enum TlsOperation<'a> {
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
        let plaintext = BytesMut::new();
        let outgoing = BytesMut::new();
        let mut stream =
            TlsStream { socket, tls, incoming, plaintext, outgoing, peer_closed: false, close_notify_queued: false, failure: None };
        while stream.tls.is_handshaking() {
            let filled = std::future::poll_fn(|cx| stream.poll_fill(cx)).await;
            stream.flush().await?;
            filled?;
        }
        Ok(stream)
    }

    /// Handles everything that has come, and then fulfils the wish.
    fn process_records(&mut self, operation: TlsOperation<'_>) -> io::Result<()> {
        let mut is_done = false;
        // After an error, the only thing left to do is to send the client an alert.
        while !is_done && (self.failure.is_none() || self.tls.wants_write()) {
            let UnbufferedStatus { discard, state } = self.tls.process_tls_records(&mut self.incoming);
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        self.plaintext.extend_from_slice(record.map_err(io::Error::other)?.payload);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    if let Err(EncodeError::InsufficientSize(needed)) = data.encode(&mut []) {
                        append_with(&mut self.outgoing, needed.required_size, |room| data.encode(room))?;
                    }
                }
                // `outgoing` is sent before anything else.
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.peer_closed = true,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    is_done = true;
                    match operation {
                        TlsOperation::Read => {}
                        TlsOperation::Write(plaintext) => {
                            let room = plaintext.len() + MAX_RECORD_OVERHEAD_BYTES * (1 + plaintext.len() / MAX_RECORD_BYTES);
                            append_with(&mut self.outgoing, room, |room| traffic.encrypt(plaintext, room))?;
                        }
                        TlsOperation::Close => append_with(&mut self.outgoing, MAX_RECORD_OVERHEAD_BYTES, |room| traffic.queue_close_notify(room))?,
                    }
                }
                Ok(_) => is_done = true,
                Err(error) => self.failure = Some(Box::new(error)),
            }
            // At most what is there: `advance` would panic otherwise, and a client must not be able to cause that.
            self.incoming.advance(discard.min(self.incoming.len()));
        }
        free_if_empty(&mut self.incoming);
        self.check_failure()
    }

    fn check_failure(&self) -> io::Result<()> {
        self.failure.clone().map_or(Ok(()), |error| Err(io::Error::new(io::ErrorKind::InvalidData, *error)))
    }

    /// Reads once from the socket, and handles it.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_failure()?;
        self.incoming.reserve(READ_CHUNK_BYTES);
        let read = pin!(self.socket.read_buf(&mut self.incoming)).poll(cx);
        if read.is_pending() {
            free_if_empty(&mut self.incoming);
        }
        if ready!(read)? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.process_records(TlsOperation::Read)?;
        let is_too_long = self.incoming.len() > MAX_INCOMPLETE_MESSAGE_BYTES;
        Poll::Ready(if is_too_long { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            let count = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.outgoing))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outgoing.advance(count);
        }
        free_if_empty(&mut self.outgoing);
        Poll::Ready(Ok(()))
    }
}

/// Has at most `room` bytes written to the end of the buffer.
fn append_with<E: Error + Send + Sync + 'static>(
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

impl LayeredStream for TlsStream {}

impl AsFd for TlsStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.plaintext.is_empty() && !self.peer_closed {
            let filled = ready!(self.poll_fill(cx));
            // What came before a damaged record counts. The error is for the next call.
            if self.plaintext.is_empty() {
                filled?;
            }
        }
        let count = self.plaintext.len().min(buffer.remaining());
        buffer.put_slice(&self.plaintext[..count]);
        self.plaintext.advance(count);
        free_if_empty(&mut self.plaintext);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let count = bytes.len().min(WRITE_CHUNK_BYTES);
        self.process_records(TlsOperation::Write(&bytes[..count]))?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.close_notify_queued && self.failure.is_none() {
            self.close_notify_queued = true;
            self.process_records(TlsOperation::Close)?;
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
