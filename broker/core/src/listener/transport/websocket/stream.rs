//! Presents the binary frames of a WebSocket connection as a byte stream, so packets may span frames.
//!
//! It passes a frame's payload on as it arrives, and has no buffer while the connection is idle. tungstenite parses and
//! formats the headers. Its own stream is not used, because that keeps buffers as large as the largest frame so far.

use std::io::{self, Cursor};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, BytesMut};
use rollcall_util::net::TcpStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use crate::listener::transport::{HasSocket, LayeredStream, READ_CHUNK_BYTES, free_if_empty};

/// The maximum payload of a frame sent to the client.
const MAX_OUTBOUND_FRAME_BYTES: usize = 64 << 10;
/// The maximum payload of a ping, pong or close frame [RFC 6455 §5.5].
const MAX_CONTROL_FRAME_BYTES: u64 = 125;

/// The server side of a WebSocket connection, after the upgrade.
pub struct WebSocketByteStream<S> {
    inner: S,
    incoming: BytesMut,
    outgoing: BytesMut,
    /// How much of the current binary frame has not been returned yet.
    unread_payload_bytes: u64,
    /// The mask of the current frame, rotated to begin at the next byte.
    mask: [u8; 4],
    /// Whether the next data frame must be a continuation.
    is_fragmented: bool,
    /// The payload of the latest ping, until its pong is sent. Earlier ones need none [RFC 6455 §5.5.3].
    unanswered_ping: Option<Box<[u8]>>,
    needs_flush: bool,
    received_close_frame: bool,
    /// The status for the answer to the client's close frame.
    close_code: Option<CloseCode>,
    sent_close_frame: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocketByteStream<S> {
    pub(super) fn new(inner: S) -> Self {
        WebSocketByteStream {
            inner,
            incoming: BytesMut::new(),
            outgoing: BytesMut::new(),
            unread_payload_bytes: 0,
            mask: [0; 4],
            is_fragmented: false,
            unanswered_ping: None,
            needs_flush: false,
            received_close_frame: false,
            close_code: None,
            sent_close_frame: false,
        }
    }

    /// Consumes a control frame, or the header of a data frame. Returns `false` if that has not arrived completely.
    fn begin_frame(&mut self) -> io::Result<bool> {
        let mut cursor = Cursor::new(&self.incoming[..]);
        let Some((header, len)) = FrameHeader::parse(&mut cursor).map_err(io::Error::other)? else { return Ok(false) };
        let header_len = cursor.position() as usize;
        self.mask = check_header(&header, len, self.is_fragmented).map_err(io::Error::other)?;
        let OpCode::Control(control) = header.opcode else {
            self.incoming.advance(header_len);
            self.unread_payload_bytes = len;
            self.is_fragmented = !header.is_final;
            return Ok(true);
        };
        let end = header_len + len as usize;
        let Some(payload) = self.incoming.get_mut(header_len..end) else { return Ok(false) };
        unmask(payload, &mut self.mask);
        match control {
            Control::Ping => self.unanswered_ping = Some(Box::from(&*payload)),
            Control::Close => {
                let code = payload.first_chunk().map(|code| CloseCode::from(u16::from_be_bytes(*code)));
                self.close_code = code.map(|code| if code.is_allowed() { code } else { CloseCode::Protocol });
                self.received_close_frame = true;
            }
            Control::Pong | Control::Reserved(_) => {}
        }
        self.incoming.advance(end);
        Ok(true)
    }

    /// Moves what has arrived of the current frame's payload to `buffer`.
    fn take_payload(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = self.unread_payload_bytes.min(self.incoming.len().min(buffer.remaining()) as u64) as usize;
        unmask(&mut self.incoming[..count], &mut self.mask);
        buffer.put_slice(&self.incoming[..count]);
        self.incoming.advance(count);
        self.unread_payload_bytes -= count as u64;
        free_if_empty(&mut self.incoming);
    }

    fn queue_frame(&mut self, opcode: OpCode, payload: &[u8]) -> io::Result<()> {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        let len = payload.len() as u64;
        self.outgoing.reserve(header.len(len) + payload.len());
        header.format(len, &mut (&mut self.outgoing).writer()).map_err(io::Error::other)?;
        self.outgoing.extend_from_slice(payload);
        self.needs_flush = true;
        Ok(())
    }

    /// Sends the queued frame, and then the pong if one is due.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.outgoing.is_empty() {
                match ready!(Pin::new(&mut self.inner).poll_write(cx, &self.outgoing))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.outgoing.advance(count),
                }
            }
            let Some(ping) = self.unanswered_ping.take() else { break };
            self.queue_frame(OpCode::Control(Control::Pong), &ping)?;
        }
        if self.needs_flush {
            free_if_empty(&mut self.outgoing);
            ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns the mask of a frame that a client may send now.
fn check_header(header: &FrameHeader, len: u64, is_fragmented: bool) -> Result<[u8; 4], ProtocolError> {
    // Text frames are not allowed [MQTT-6.0.0-1].
    let expected = if is_fragmented { Data::Continue } else { Data::Binary };
    match header.opcode {
        _ if header.rsv1 || header.rsv2 || header.rsv3 => Err(ProtocolError::NonZeroReservedBits),
        OpCode::Data(data) if data != expected => Err(ProtocolError::InvalidOpcode(header.opcode.into())),
        OpCode::Control(_) if !header.is_final => Err(ProtocolError::FragmentedControlFrame),
        OpCode::Control(_) if len > MAX_CONTROL_FRAME_BYTES => Err(ProtocolError::ControlFrameTooBig),
        OpCode::Control(Control::Close) if len == 1 => Err(ProtocolError::InvalidCloseSequence),
        OpCode::Data(_) | OpCode::Control(_) => header.mask.ok_or(ProtocolError::UnmaskedFrameFromClient),
    }
}

/// Unmasks a part of a payload [RFC 6455 §5.3], and rotates `mask` for the next part.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(*mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(*mask).for_each(|(byte, mask)| *byte ^= mask);
    mask.rotate_left(rest.len());
}

impl<S: HasSocket> HasSocket for WebSocketByteStream<S> {
    fn socket(&self) -> &TcpStream {
        self.inner.socket()
    }
}

impl<S: AsyncRead + AsyncWrite + HasSocket + Send + Unpin> LayeredStream for WebSocketByteStream<S> {
    fn is_closed_gracefully(&self) -> bool {
        self.received_close_frame
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketByteStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while !this.received_close_frame {
            // This sends pongs. Input is read even if the client takes no output, and the next write reports an error.
            let _ = this.poll_send(cx);
            if this.unread_payload_bytes > 0 && !this.incoming.is_empty() {
                this.take_payload(buffer);
                break;
            }
            if this.unread_payload_bytes == 0 && this.begin_frame()? {
                continue;
            }
            this.incoming.reserve(READ_CHUNK_BYTES);
            let read = pin!(this.inner.read_buf(&mut this.incoming)).poll(cx);
            free_if_empty(&mut this.incoming);
            if ready!(read)? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketByteStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let count = bytes.len().min(MAX_OUTBOUND_FRAME_BYTES);
        self.queue_frame(OpCode::Data(Data::Binary), &bytes[..count])?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        if !self.sent_close_frame {
            self.sent_close_frame = true;
            let code = self.close_code.map(|code| u16::from(code).to_be_bytes());
            self.queue_frame(OpCode::Control(Control::Close), code.as_slice().as_flattened())?;
            ready!(self.poll_send(cx))?;
        }
        // The underlying stream may have its own closing handshake.
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
