//! One MQTT client: it sends and receives packets, and does nothing on its own.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use rollcall_outbound::dial::{Stream, dial};
use rollcall_proto::codec::{self, Decoder};
use rollcall_proto::packet::{Connect, Disconnect, Packet, PacketId, QoS, Subscribe, SubscribeOptions, Version};
use rollcall_proto::properties::{ConnectProperties, DisconnectProperties, SubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::error::Error;
use super::target::Target;

const VERSION: Version = Version::V311;
/// Bytes.
const MAX_PACKET: usize = 16 << 20;
/// Bytes per read.
const READ: usize = 16 << 10;

pub struct Client {
    pub client_id: String,
    stream: Box<dyn Stream>,
    decoder: Decoder,
    inbound: BytesMut,
    outbound: BytesMut,
    patience: Duration,
}

impl Client {
    /// Connects to the next node of `target`. The client id is the target's prefix with `name`.
    pub async fn connect(target: &Target, name: &str, is_clean: bool) -> Result<Client, Error> {
        let client_id = format!("{}-{name}", target.prefix);
        let address = target.address().to_owned();
        let opening = timeout(target.patience, dial(&address, target.tls.as_ref())).await;
        let stream = opening.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|cause| Error::Unreachable { address: address.clone(), cause })?;
        let connect = Connect {
            version: VERSION,
            is_bridge: false,
            clean_start: is_clean,
            // Longer than any measurement, so that clients need not ping. Some brokers refuse clients without a keep alive.
            keep_alive: u16::MAX,
            client_id: ByteString::from(client_id.as_str()),
            username: target.username.as_deref().map(ByteString::from),
            password: target.password.clone().map(Bytes::from),
            will: None,
            properties: ConnectProperties::default(),
        };
        let decoder = Decoder::with_version(VERSION, MAX_PACKET);
        let inbound = BytesMut::new();
        let outbound = BytesMut::new();
        let patience = target.patience;
        let mut client = Client { client_id, stream, decoder, inbound, outbound, patience };
        client.put(&Packet::Connect(Box::new(connect)));
        client.flush().await?;
        match client.next("a CONNACK").await? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => Ok(client),
            Packet::ConnAck(ack) => {
                Err(Error::Refused { address, client_id: client.client_id, reason: format!("{:?}", ack.reason) })
            }
            other => Err(client.lost(io::Error::other(format!("a {} came first", other.packet_type())))),
        }
    }

    /// Sent by the next [`Self::flush`].
    pub fn put(&mut self, packet: &Packet) {
        // Only invalid packets cannot be encoded, and this program makes none.
        let _ = codec::encode(packet, VERSION, &mut self.outbound);
    }

    pub async fn flush(&mut self) -> Result<(), Error> {
        let mut written = self.stream.write_all_buf(&mut self.outbound).await;
        if written.is_ok() {
            written = self.stream.flush().await;
        }
        written.map_err(|cause| self.lost(cause))
    }

    /// The next packet, if it has arrived already.
    pub fn ready(&mut self) -> Result<Option<Packet>, Error> {
        self.decoder.decode(&mut self.inbound).map_err(|cause| self.lost(io::Error::other(cause)))
    }

    /// Waits for more data. The future may be dropped.
    pub async fn fill(&mut self) -> Result<(), Error> {
        self.inbound.reserve(READ);
        match self.stream.read_buf(&mut self.inbound).await {
            Ok(0) => Err(self.lost(io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => Ok(()),
            Err(cause) => Err(self.lost(cause)),
        }
    }

    pub async fn next(&mut self, awaited: &'static str) -> Result<Packet, Error> {
        loop {
            if let Some(packet) = self.ready()? {
                return Ok(packet);
            }
            let patience = self.patience;
            let silent = || Error::Silent { client_id: self.client_id.clone(), awaited, patience };
            let silent = silent();
            timeout(patience, self.fill()).await.map_err(|_| silent)??;
        }
    }

    pub async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<(), Error> {
        let packet_id = PacketId::MIN;
        let properties = SubscribeProperties::default();
        let filters = vec![(ByteString::from(filter), SubscribeOptions { qos, ..SubscribeOptions::default() })];
        let subscribe = Subscribe { packet_id, filters, properties };
        self.put(&Packet::Subscribe(Box::new(subscribe)));
        self.flush().await?;
        match self.next("a SUBACK").await? {
            Packet::SubAck(ack) if ack.reasons.iter().all(|reason| !reason.is_error()) => Ok(()),
            other => Err(self.lost(io::Error::other(format!("{filter} is refused: {other:?}")))),
        }
    }

    /// Returns when the broker has closed the connection.
    pub async fn disconnect(mut self) -> Result<(), Error> {
        let reason = ReasonCode::Success;
        let properties = DisconnectProperties::default();
        self.put(&Packet::Disconnect(Box::new(Disconnect { reason, properties })));
        self.flush().await?;
        // It may send more packets first, and may close the connection in any way.
        let _ = timeout(self.patience, async { while self.fill().await.is_ok() {} }).await;
        Ok(())
    }

    pub fn lost(&self, cause: io::Error) -> Error {
        Error::Lost { client_id: self.client_id.clone(), cause }
    }
}
