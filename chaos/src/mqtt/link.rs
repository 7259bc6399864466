//! One MQTT connection over TCP, with buffered reads and writes. The caller keeps the session state.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::mqtt::wire::{self, ConnAckPacket, ConnectPacket, InboundPacket, MalformedPacket, MqttVersion};
use crate::sockets::{self, ByteStream};

/// The timeout for connecting and writing. It covers a leader failure and an election, or a broker that stops reading.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// The keep alive that clients request in their CONNECT.
pub const KEEP_ALIVE_SECS: u16 = 60;
/// How often [`MqttConnection::keep_alive`] must be called.
pub const PING_INTERVAL: Duration = Duration::from_secs(10);
const READ_BUFFER_BYTES: usize = 4096;

/// Why a connection ended or an operation on it failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    /// A socket operation failed, as happens when a node dies. The error is kept as text so that results can be compared.
    #[error("socket error: {message}")]
    Io { message: String },
    #[error("the broker closed the connection")]
    Closed,
    #[error("timed out after {timeout:?} waiting for {expected}")]
    Timeout { expected: &'static str, timeout: Duration },
    #[error("the broker refused the connection with reason code {0:#04x}")]
    Refused(u8),
    #[error("the broker sent a DISCONNECT with reason code {0:#04x}")]
    Disconnected(u8),
    /// The acknowledgement of this type of request had a failure code.
    #[error("the broker rejected the {0}")]
    Rejected(&'static str),
    #[error("the client received {0}")]
    Protocol(ProtocolViolation),
}

/// Something that a broker must never send, whatever faults are injected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolViolation {
    #[error("a malformed packet: {0}")]
    Malformed(MalformedPacket),
    #[error("{packet:?} instead of {expected}")]
    UnexpectedPacket { packet: Box<InboundPacket>, expected: &'static str },
}

impl ConnectionError {
    /// Builds the error for a well-formed packet that is not allowed at this point.
    pub fn unexpected(packet: InboundPacket, expected: &'static str) -> Self {
        Self::Protocol(ProtocolViolation::UnexpectedPacket { packet: Box::new(packet), expected })
    }
}

impl From<std::io::Error> for ConnectionError {
    fn from(error: std::io::Error) -> Self {
        Self::Io { message: error.to_string() }
    }
}

impl From<MalformedPacket> for ConnectionError {
    fn from(error: MalformedPacket) -> Self {
        Self::Protocol(ProtocolViolation::Malformed(error))
    }
}

/// Runs `operation` with [`IO_TIMEOUT`]. `expected` describes it in the timeout error.
async fn with_io_timeout<T>(
    expected: &'static str,
    operation: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    timeout(IO_TIMEOUT, operation).await.unwrap_or(Err(ConnectionError::Timeout { expected, timeout: IO_TIMEOUT }))
}

/// An established MQTT connection.
pub struct MqttConnection {
    stream: Box<dyn ByteStream>,
    version: MqttVersion,
    input: Vec<u8>,
    output: Vec<u8>,
    last_received: Instant,
    pinged: bool,
}

impl MqttConnection {
    /// Opens a TCP connection to a loopback port. Also returns the local address, which identifies the connection in
    /// the broker's events.
    pub async fn dial(port: u16) -> Result<(Box<dyn ByteStream>, String), ConnectionError> {
        let dialed = async {
            let (stream, local) = sockets::connect(port).await?;
            Ok((stream, local.to_string()))
        };
        with_io_timeout("a TCP connection", dialed).await
    }

    /// Sends the CONNECT and waits for the CONNACK.
    ///
    /// # Errors
    /// Returns [`ConnectionError::Refused`] if the CONNACK has a failure code.
    pub async fn open(
        stream: Box<dyn ByteStream>,
        connect: &ConnectPacket,
    ) -> Result<(Self, ConnAckPacket), ConnectionError> {
        let opened = async {
            let input = Vec::new();
            let output = Vec::new();
            let version = connect.version;
            let mut link = Self { stream, version, input, output, last_received: Instant::now(), pinged: false };
            wire::connect(&mut link.output, connect);
            link.flush().await?;
            match link.receive().await? {
                InboundPacket::ConnAck(connack) if connack.code == 0 => Ok((link, connack)),
                InboundPacket::ConnAck(connack) => Err(ConnectionError::Refused(connack.code)),
                other => Err(ConnectionError::unexpected(other, "a CONNACK")),
            }
        };
        with_io_timeout("a CONNACK", opened).await
    }

    /// Opens a TCP connection to a loopback port, and connects with `connect`.
    pub async fn connect(port: u16, connect: &ConnectPacket) -> Result<Self, ConnectionError> {
        let (stream, _) = Self::dial(port).await?;
        Ok(Self::open(stream, connect).await?.0)
    }

    pub fn version(&self) -> MqttVersion {
        self.version
    }

    /// Returns the write buffer, which the next [`MqttConnection::flush`] sends.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        if !self.output.is_empty() {
            let write = async { Ok(self.stream.write_all(&self.output).await?) };
            with_io_timeout("the broker to read", write).await?;
            self.output.clear();
        }
        Ok(())
    }

    /// Waits for the next packet. This is cancel safe.
    pub async fn receive(&mut self) -> Result<InboundPacket, ConnectionError> {
        loop {
            if let Some(packet) = self.try_receive()? {
                return Ok(packet);
            }
            self.input.reserve(READ_BUFFER_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(ConnectionError::Closed);
            }
            self.last_received = Instant::now();
            self.pinged = false;
        }
    }

    /// Returns the next packet if it is already in the read buffer, without waiting.
    pub fn try_receive(&mut self) -> Result<Option<InboundPacket>, ConnectionError> {
        match wire::decode(self.version, &self.input)? {
            None => Ok(None),
            Some((packet, used)) => {
                self.input.drain(..used);
                Ok(Some(packet))
            }
        }
    }

    /// Sends a PINGREQ if nothing has arrived for [`PING_INTERVAL`], and fails if the previous one got no response.
    pub async fn keep_alive(&mut self) -> Result<(), ConnectionError> {
        if self.last_received.elapsed() < PING_INTERVAL {
            return Ok(());
        }
        if self.pinged {
            return Err(ConnectionError::Timeout { expected: "a PINGRESP", timeout: PING_INTERVAL });
        }
        self.pinged = true;
        wire::ping(&mut self.output);
        self.flush().await
    }

    /// Sends DISCONNECT and closes. Dropping the connection instead simulates a client crash.
    pub async fn disconnect(mut self) {
        wire::disconnect(&mut self.output);
        // If the write fails, the connection just ends without it.
        let _ = self.flush().await;
    }
}
