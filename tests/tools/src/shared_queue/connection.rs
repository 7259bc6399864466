//! A TCP connection with read and write buffers, on which the clients of all three protocols are built.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use rollcall_util::net::TcpStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const READ_BUFFER_BYTES: usize = 16 << 10;

/// A connection that writes only when its owner needs more input. A consumer therefore acknowledges all messages of
/// one read in one write, whatever its protocol.
pub struct BufferedConnection {
    stream: TcpStream,
    pub inbound: BytesMut,
    pub outbound: BytesMut,
}

impl BufferedConnection {
    /// Wraps a socket from which `inbound` has already been read.
    pub fn new(stream: TcpStream, inbound: BytesMut) -> Self {
        Self { stream, inbound, outbound: BytesMut::new() }
    }

    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::new(stream, BytesMut::new()))
    }

    /// Sends `outbound`, and then waits until it can append to `inbound`. The end of the stream is an error.
    pub async fn flush_and_read(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.outbound).await?;
        self.inbound.reserve(READ_BUFFER_BYTES);
        match self.stream.read_buf(&mut self.inbound).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Waits until `inbound` has at least `length` bytes.
    pub async fn fill_to(&mut self, length: usize) -> io::Result<()> {
        while self.inbound.len() < length {
            self.flush_and_read().await?;
        }
        Ok(())
    }
}
