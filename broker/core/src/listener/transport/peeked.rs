//! A stream wrapper for peeking at the first byte, which distinguishes a WebSocket upgrade from an HTTP publish.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rollcall_util::net::TcpStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use super::{HasSocket, LayeredStream};

/// A stream whose first byte has been read ahead, and is returned again by the next read.
pub struct PeekedStream<S> {
    /// `None` once the byte has been read again.
    first_byte: Option<u8>,
    inner: S,
}

impl<S: AsyncRead + Unpin> PeekedStream<S> {
    /// Reads the first byte of `inner`, and returns it together with a stream that still starts with it.
    ///
    /// # Errors
    /// Returns an error if the client has disconnected.
    pub async fn new(mut inner: S) -> io::Result<(u8, Self)> {
        let first_byte = inner.read_u8().await?;
        Ok((first_byte, PeekedStream { first_byte: Some(first_byte), inner }))
    }
}

impl<S: HasSocket> HasSocket for PeekedStream<S> {
    fn socket(&self) -> &TcpStream {
        self.inner.socket()
    }
}

impl<S: AsyncRead + AsyncWrite + HasSocket + Send + Unpin> LayeredStream for PeekedStream<S> {}

impl<S: AsyncRead + Unpin> AsyncRead for PeekedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buffer.remaining() > 0
            && let Some(first_byte) = self.first_byte.take()
        {
            buffer.put_slice(&[first_byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PeekedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
