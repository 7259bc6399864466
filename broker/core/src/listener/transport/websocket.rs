//! MQTT over WebSocket [MQTT 5.0 §6]. Binary frames are joined into one byte stream, so packets may span frames.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use futures_util::{Sink as _, Stream as _};
use rollcall_util::net::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::{HeaderValue, StatusCode, header};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::forwarded::ForwardingProxies;
use super::{HasSocket, LayeredStream};

/// The accepted subprotocols, in order of preference. The first is the standard one [MQTT-6.0.0-3].
const MQTT_SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
/// The value of `listeners.NAME.path` that accepts every path.
const ANY_PATH: &str = "*";
/// The maximum payload of a frame sent to the client.
const MAX_OUTBOUND_FRAME_BYTES: usize = 64 << 10;
/// The size of the buffer into which frames are read.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// Presents the binary frames of a WebSocket connection as a byte stream.
pub struct WebSocketByteStream<S> {
    inner: WebSocketStream<S>,
    /// The unread part of the last frame.
    frame: Bytes,
    received_close_frame: bool,
}

/// Performs the WebSocket upgrade for a client that requests MQTT at `path`. Inbound frames may be slightly larger than
/// `max_packet_bytes`. If `peername` is one of `proxies`, it is replaced by the client's address.
///
/// # Errors
/// Returns an error if the client disconnects, or requests another path or subprotocol. In that case it gets an HTTP
/// error.
pub async fn accept<S>(
    stream: S,
    path: &str,
    max_packet_bytes: usize,
    proxies: &ForwardingProxies,
    peername: &mut SocketAddr,
) -> Result<WebSocketByteStream<S>, Box<Error>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let max_inbound_bytes = max_packet_bytes.saturating_add(MAX_OUTBOUND_FRAME_BYTES);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(max_inbound_bytes))
        .max_frame_size(Some(max_inbound_bytes));
    // tungstenite dictates the error type.
    #[allow(clippy::result_large_err)]
    let check = |request: &Request, response: Response| {
        let client = proxies.client_address(*peername, request.headers());
        *peername = client.map_err(|error| refuse(StatusCode::BAD_REQUEST, &format!("{error}\n")))?;
        check_upgrade_request(request, response, path)
    };
    let inner = tokio_tungstenite::accept_hdr_async_with_config(stream, check, Some(config)).await;
    Ok(WebSocketByteStream { inner: inner.map_err(Box::new)?, frame: Bytes::new(), received_close_frame: false })
}

fn refuse(status: StatusCode, reason: &str) -> ErrorResponse {
    let mut refusal = ErrorResponse::new(Some(reason.to_owned()));
    *refusal.status_mut() = status;
    refusal
}

#[allow(clippy::result_large_err)]
fn check_upgrade_request(request: &Request, mut response: Response, path: &str) -> Result<Response, ErrorResponse> {
    if path != ANY_PATH && request.uri().path().trim_end_matches('/') != path.trim_end_matches('/') {
        return Err(refuse(StatusCode::NOT_FOUND, "MQTT is at another path of this listener\n"));
    }
    let offered = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let offered: Vec<&str> =
        offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',').map(str::trim)).collect();
    let Some(chosen) = MQTT_SUBPROTOCOLS.into_iter().find(|known| offered.contains(known)) else {
        return Err(refuse(StatusCode::BAD_REQUEST, "ask for the subprotocol mqtt\n"));
    };
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
    Ok(response)
}

impl<S: AsyncRead + AsyncWrite + HasSocket + Unpin> HasSocket for WebSocketByteStream<S> {
    fn socket(&self) -> &TcpStream {
        self.inner.get_ref().socket()
    }
}

impl<S: AsyncRead + AsyncWrite + HasSocket + Send + Unpin> LayeredStream for WebSocketByteStream<S> {
    fn is_closed_gracefully(&self) -> bool {
        self.received_close_frame
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketByteStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.frame.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_next(cx)) {
                Some(Ok(Message::Binary(frame))) => self.frame = frame,
                Some(Ok(Message::Text(_))) => {
                    // [MQTT-6.0.0-1]
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "a text frame")));
                }
                // tungstenite responds to pings itself.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Close(_))) => {
                    self.received_close_frame = true;
                    return Poll::Ready(Ok(()));
                }
                Some(Err(error)) => return Poll::Ready(Err(to_io_error(error))),
                None => return Poll::Ready(Ok(())),
            }
        }
        let count = self.frame.len().min(buffer.remaining());
        buffer.put_slice(&self.frame[..count]);
        self.frame.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketByteStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.inner).poll_ready(cx)).map_err(to_io_error)?;
        let count = bytes.len().min(MAX_OUTBOUND_FRAME_BYTES);
        let frame = Message::Binary(Bytes::copy_from_slice(&bytes[..count]));
        Pin::new(&mut self.inner).start_send(frame).map_err(to_io_error)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx).map_err(to_io_error)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.inner).poll_close(cx)) {
            // Also shut down the underlying stream, which may have its own closing handshake.
            Ok(()) | Err(Error::ConnectionClosed | Error::AlreadyClosed) => {
                Pin::new(self.inner.get_mut()).poll_shutdown(cx)
            }
            Err(error) => Poll::Ready(Err(to_io_error(error))),
        }
    }
}

fn to_io_error(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        other => io::Error::other(other),
    }
}
