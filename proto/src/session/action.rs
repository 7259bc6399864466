//! The actions that a [`Session`](super::Session) asks its caller to execute, and their payloads.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;

use crate::message::{Message, OutgoingPublish};
use crate::packet::{Packet, PacketId, SubscribeOptions, Version, Will};
use crate::properties::UserProperties;
use crate::reason::{DisconnectReason, ReasonCode};

/// Work that the caller of a [`Session`](super::Session) must execute, in the order in which it is polled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionAction {
    /// Authenticate the client and claim its session. Then call `Session::accept_connection` or
    /// `Session::refuse_connection`.
    Claim(Box<ConnectRequest>),
    /// Process the data of an AUTH packet. Then call `Session::send_challenge`, `Session::complete_authentication`,
    /// or on failure `Session::refuse_connection` (`Session::disconnect` once online).
    Authenticate { data: Bytes, is_reauthentication: bool },
    /// Write this packet.
    Send(Packet),
    /// Write this PUBLISH.
    Deliver(OutgoingPublish),
    /// Route the message. If there is a token, call `Session::acknowledge_publish` once the message is safe.
    Publish { token: Option<PublishToken>, packet_id: Option<PacketId>, message: Arc<Message> },
    /// The client has sent the PUBREL for a QoS 2 publish of a persistent session. Commit that its packet id is free,
    /// and then call `Session::send_pubcomp`.
    CommitPubRel(PacketId),
    /// The client has sent the PUBREC for an inbox message. Commit that, and then call `Session::send_pubrel`.
    CommitPubRec(PacketId),
    /// The client has finished acknowledging an inbox message, which can now be removed.
    Settled(PacketId),
    /// Like `Settled`, for a message from a group's queue whose PUBACK has an error code.
    Rejected(PacketId),
    /// Like `Settled`, for a message from the inbox or an event whose PUBACK or PUBREC has this error code.
    Refused(PacketId, ReasonCode),
    /// Subscribe, and then call `Session::acknowledge_subscribe`.
    Subscribe(Box<SubscribeRequest>),
    /// Unsubscribe, and then call `Session::acknowledge_unsubscribe`.
    Unsubscribe(Box<UnsubscribeRequest>),
    /// Count a queued message that was dropped.
    Dropped { message: Arc<Message>, reason: DropReason },
    /// Count and log a publish to this reserved topic. The session refuses it by itself.
    DeniedReservedTopic(ByteString),
    /// Flush the output and close the stream. This occurs exactly once, as the last action.
    Close(Box<SessionClose>),
}

/// Identifies a QoS 1 or 2 publish that awaits its acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublishToken(pub(super) u64);

/// A valid CONNECT, with the listener's limits applied to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectRequest {
    /// The text between the bars that follow the client id. See [`SessionConfig::client_id_parameters`].
    ///
    /// [`SessionConfig::client_id_parameters`]: super::SessionConfig::client_id_parameters
    pub client_id_parameters: Option<ByteString>,
    /// The client id, without its parameters. Never empty. It is plain text, because the login may still replace it.
    pub client_id: ByteString,
    /// Whether the server assigned the client id.
    pub client_id_assigned: bool,
    pub version: Version,
    pub clean_start: bool,
    /// The negotiated keep alive in seconds, or 0 if it is disabled.
    pub keep_alive_secs: u16,
    /// The session expiry interval in seconds, where 0xFFFF_FFFF means never. MQTT 3 requests 0 with Clean Session, and
    /// never without it.
    pub session_expiry_secs: u32,
    pub username: Option<ByteString>,
    pub password: Option<Bytes>,
    pub authentication: Option<AuthenticationStart>,
    pub will: Option<Will>,
    /// The user properties of the CONNECT.
    pub user_properties: UserProperties,
}

/// The enhanced authentication method and initial data from a CONNECT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticationStart {
    pub method: ByteString,
    pub data: Bytes,
}

/// The filters of a SUBSCRIBE that passed the listener's rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscribeRequest {
    /// Identifies the request in `Session::acknowledge_subscribe`.
    pub packet_id: PacketId,
    /// The valid filters with their options. Never empty.
    pub filters: Vec<(ByteString, SubscribeOptions)>,
    pub subscription_id: Option<u32>,
    pub user_properties: UserProperties,
}

/// The filters of a valid UNSUBSCRIBE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsubscribeRequest {
    /// Identifies the request in `Session::acknowledge_unsubscribe`.
    pub packet_id: PacketId,
    /// The filters to remove. Never empty.
    pub filters: Vec<ByteString>,
}

/// Describes why and at which stage a connection closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionClose {
    pub reason: DisconnectReason,
    /// A human-readable explanation of the reason.
    pub detail: Option<&'static str>,
    /// Why a publish was refused, if that has closed an MQTT 3 session.
    pub refusal: Option<ByteString>,
    pub stage: CloseStage,
    /// The will to publish after its delay, or `None` if there is none or it was discarded.
    pub will: Option<Box<Will>>,
    /// The new session expiry interval in seconds, if the client's DISCONNECT changed it.
    pub session_expiry_secs: Option<u32>,
}

/// The stage that a connection had reached when it closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseStage {
    /// No claim had been requested. The client id may still be known, for the event.
    BeforeClaim,
    /// The claim is still pending. If it is granted later, the session must be released.
    Claiming,
    /// The claim was refused.
    Refused,
    /// The client had been sent a successful CONNACK.
    Online,
}

/// The result of passing a message to `Session::deliver`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The message is written with the next actions.
    Sent,
    /// The message waits for space in the send window.
    Queued,
    Dropped(DropReason),
}

/// Why a message was not sent to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DropReason {
    /// The session is not online yet, or has closed.
    Offline,
    Expired,
    /// The message exceeds the client's maximum packet size [MQTT-3.1.2-25].
    TooLarge,
    /// The message has QoS 0, and the client is reading too slowly.
    Congested,
    /// The message has QoS 1 or 2, and the outbound queue is full.
    QueueFull,
    /// The topic is outside the client's tenant.
    OutsideTenant,
}
