//! One connection: a socket, and the packets on it.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::mqtt::wire::{self, ConnAckPacket, ConnectPacket, InboundPacket, MqttVersion};

/// CONNACK may take as long as a leader's death and an election; a write, as long as a broker that does not read.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Seconds.
pub const KEEP_ALIVE_SECS: u16 = 60;
/// How often [`MqttConnection::keep_alive`] is to be called.
pub const PING_INTERVAL: Duration = Duration::from_secs(10);
const READ_BUFFER_BYTES: usize = 4096;

/// Why a connection is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionError {
    /// Closed or silent, as happens when a node dies.
    Closed(String),
    /// By a CONNACK with this code.
    Refused(u8),
    /// The broker has closed it with a DISCONNECT of this code.
    Disconnected(u8),
    /// It sent what no broker may send.
    Malformed(String),
}

impl From<std::io::Error> for ConnectionError {
    fn from(error: std::io::Error) -> Self {
        Self::Closed(error.to_string())
    }
}

pub struct MqttConnection {
    stream: TcpStream,
    version: MqttVersion,
    input: Vec<u8>,
    output: Vec<u8>,
    last_received: Instant,
    pinged: bool,
}

impl MqttConnection {
    /// A TCP connection, with nothing sent on it yet; its local address names it in the broker's events.
    pub async fn dial(port: u16) -> Result<(TcpStream, String), ConnectionError> {
        let dialed = async {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            stream.set_nodelay(true)?;
            let local = stream.local_addr()?.to_string();
            Ok((stream, local))
        };
        timeout(IO_TIMEOUT, dialed).await.unwrap_or_else(|_| Err(ConnectionError::Closed("no TCP connection".into())))
    }

    /// Sends the CONNECT and waits for the CONNACK.
    ///
    /// # Errors
    /// Also when the CONNACK refuses, with [`ConnectionError::Refused`].
    pub async fn open(stream: TcpStream, connect: &ConnectPacket) -> Result<(Self, ConnAckPacket), ConnectionError> {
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
                other => Err(ConnectionError::Malformed(format!("{other:?} before the CONNACK"))),
            }
        };
        timeout(IO_TIMEOUT, opened).await.unwrap_or_else(|_| Err(ConnectionError::Closed(format!("no CONNACK within {IO_TIMEOUT:?}"))))
    }

    pub fn version(&self) -> MqttVersion {
        self.version
    }

    /// Where to write packets that the next [`MqttConnection::flush`] sends.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        if !self.output.is_empty() {
            let written = timeout(IO_TIMEOUT, self.stream.write_all(&self.output)).await;
            written.map_err(|_| ConnectionError::Closed(format!("the broker reads nothing for {IO_TIMEOUT:?}")))??;
            self.output.clear();
        }
        Ok(())
    }

    /// The next packet. Dropping the wait loses nothing.
    pub async fn receive(&mut self) -> Result<InboundPacket, ConnectionError> {
        loop {
            if let Some(packet) = self.try_receive()? {
                return Ok(packet);
            }
            self.input.reserve(READ_BUFFER_BYTES);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(ConnectionError::Closed("closed".into()));
            }
            self.last_received = Instant::now();
            self.pinged = false;
        }
    }

    /// The next packet, if it is here already.
    pub fn try_receive(&mut self) -> Result<Option<InboundPacket>, ConnectionError> {
        match wire::decode(self.version, &self.input).map_err(ConnectionError::Malformed)? {
            None => Ok(None),
            Some((packet, used)) => {
                self.input.drain(..used);
                Ok(Some(packet))
            }
        }
    }

    /// Pings when nothing has come for a while, and gives up when nothing has come since.
    pub async fn keep_alive(&mut self) -> Result<(), ConnectionError> {
        if self.last_received.elapsed() < PING_INTERVAL {
            return Ok(());
        }
        if self.pinged {
            return Err(ConnectionError::Closed(format!("no PINGRESP within {PING_INTERVAL:?}")));
        }
        self.pinged = true;
        wire::ping(&mut self.output);
        self.flush().await
    }

    /// Says DISCONNECT; dropping a link without it is how clients vanish.
    pub async fn disconnect(mut self) {
        wire::disconnect(&mut self.output);
        // If it does not get through, the connection just ends.
        let _ = self.flush().await;
    }
}
