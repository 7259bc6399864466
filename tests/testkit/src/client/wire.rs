//! Encodes and decodes the test client's packets on a TCP connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Packet, Version};
use rollcall_util::net::TcpStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::Received;

/// The largest packet that MQTT allows.
const MAX_PACKET_BYTES: usize = 256 << 20;

/// A TCP connection with an MQTT decoder and its read buffer.
pub struct PacketStream {
    stream: TcpStream,
    version: Version,
    decoder: Decoder,
    inbound: BytesMut,
}

impl PacketStream {
    pub async fn open(node: SocketAddr, version: Version) -> io::Result<Self> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        let decoder = Decoder::with_version(version, MAX_PACKET_BYTES);
        Ok(Self { stream, version, decoder, inbound: BytesMut::new() })
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the socket, and the bytes that were read after the last packet.
    pub fn into_parts(self) -> (TcpStream, BytesMut) {
        (self.stream, self.inbound)
    }

    pub async fn send(&mut self, packet: &Packet) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        codec::encode(packet, self.version, &mut bytes).map_err(io::Error::other)?;
        self.stream.write_all(&bytes).await
    }

    pub async fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// Waits up to `timeout` for the next packet. Panics if the broker sends a malformed one.
    pub async fn receive(&mut self, timeout: Duration) -> Received {
        let deadline = Instant::now() + timeout;
        loop {
            match self.decoder.decode(&mut self.inbound) {
                Ok(Some(packet)) => return Received::Packet(packet),
                Ok(None) => {}
                Err(error) => panic!("the broker sent a malformed packet: {error}"),
            }
            match timeout_at(deadline, self.stream.read_buf(&mut self.inbound)).await {
                // A broker that closes the socket with unread input causes a reset instead of an EOF.
                Ok(Ok(0) | Err(_)) => return Received::Closed,
                Ok(Ok(_)) => {}
                Err(_) => return Received::TimedOut,
            }
        }
    }
}
