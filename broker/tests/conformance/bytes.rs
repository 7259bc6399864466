//! Packets built byte by byte and connections read as raw bytes, so that tests do not depend on Rollcall's own codec.

use bytes::BytesMut;
use rollcall_proto::codec;
use rollcall_proto::packet::{Packet, Version};
use rollcall_testkit::client::HANG_TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::broker::Broker;

/// Builds a packet of less than 16 KiB from its first byte and the parts of its body.
pub fn packet_bytes(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let mut bytes = vec![first];
    if body.len() < 128 {
        bytes.push(body.len() as u8);
    } else {
        bytes.extend([body.len() as u8 | 0x80, (body.len() >> 7) as u8]);
    }
    bytes.extend(body);
    bytes
}

/// Encodes a string or binary data with its two-byte length prefix.
pub fn length_prefixed(content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [&(content.len() as u16).to_be_bytes()[..], content].concat()
}

/// Builds a CONNECT without keep alive and properties, with these fields in its payload.
pub fn connect_bytes(level: u8, flags: u8, fields: &[&[u8]]) -> Vec<u8> {
    let name: &[u8] = if level == 3 { b"MQIsdp" } else { b"MQTT" };
    let properties: &[u8] = if level == 5 { &[0] } else { &[] };
    packet_bytes(0x10, &[&length_prefixed(name), &[level, flags, 0, 0], properties, &fields.concat()])
}

/// Encodes packets back to back with Rollcall's codec.
pub fn encode_packets(packets: &[Packet], version: Version) -> BytesMut {
    let mut bytes = BytesMut::new();
    for packet in packets {
        codec::encode(packet, version, &mut bytes).expect("failed to encode packet");
    }
    bytes
}

/// A connection that is read and written as bytes.
pub struct ByteConnection(TcpStream);

impl ByteConnection {
    pub async fn open(broker: &Broker) -> Self {
        let stream = TcpStream::connect(broker.next_address()).await.expect("failed to connect");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        ByteConnection(stream)
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("failed to send bytes");
    }

    /// Asserts that the next bytes are `expected`.
    pub async fn expect_bytes(&mut self, expected: &[u8]) {
        let received = self.read_bytes(expected.len()).await;
        assert_eq!(received, expected, "{received:02X?} instead of {expected:02X?}");
    }

    /// Reads one packet, whose body must be shorter than 128 bytes.
    pub async fn read_packet(&mut self) -> Vec<u8> {
        let mut bytes = self.read_bytes(2).await;
        assert!(bytes[1] < 128, "packet too long for this reader: {bytes:02X?}");
        let body = self.read_bytes(usize::from(bytes[1])).await;
        bytes.extend(body);
        bytes
    }

    /// Reads `count` packets, or fewer if the connection closes first.
    pub async fn read_packets(&mut self, count: usize) -> Vec<Vec<u8>> {
        let mut packets = Vec::new();
        while packets.len() < count {
            let mut packet = vec![0; 2];
            let read = timeout(HANG_TIMEOUT, self.0.read_exact(&mut packet)).await.expect("timed out reading bytes");
            if read.is_err() {
                break;
            }
            assert!(packet[1] < 128, "packet too long for this reader: {packet:02X?}");
            let body = self.read_bytes(usize::from(packet[1])).await;
            packet.extend(body);
            packets.push(packet);
        }
        packets
    }

    /// Reads until the connection closes, and splits the bytes into packets.
    pub async fn read_until_closed(mut self) -> Vec<Vec<u8>> {
        let mut bytes = Vec::new();
        // A reset after the last byte also counts as closed.
        let ended =
            timeout(HANG_TIMEOUT, async { while self.0.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {} })
                .await;
        ended.expect("timed out waiting for the connection to close");
        let mut packets = Vec::new();
        while let [_, length, ..] = bytes[..] {
            assert!(length < 128, "packet too long for this reader: {bytes:02X?}");
            let rest = bytes.split_off(2 + usize::from(length));
            packets.push(std::mem::replace(&mut bytes, rest));
        }
        assert!(bytes.is_empty(), "truncated packet: {bytes:02X?}");
        packets
    }

    /// Asserts that the connection closes without any further packet.
    pub async fn expect_close(self) {
        let received = self.read_until_closed().await;
        assert!(received.is_empty(), "{received:02X?} instead of a closed connection");
    }

    async fn read_bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let read = timeout(HANG_TIMEOUT, self.0.read_exact(&mut bytes)).await;
        read.expect("timed out reading bytes").expect("connection closed unexpectedly");
        bytes
    }
}
