//! The errors of a bridge's definition and of its connections.

use std::io;

use rollcall_cluster::ClusterError;
use rollcall_proto::codec::{DecodeError, EncodeError};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::topic::TopicError;

use super::mapping::MappingError;
use crate::tls::ServerSettingsError;

/// Why the definition of a bridge is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BridgeDefinitionError {
    #[error(transparent)]
    Server(#[from] ServerSettingsError),
    #[error(transparent)]
    Mapping(#[from] MappingError),
    #[error("notification_topic: {topic:?}: {source}")]
    InvalidNotificationTopic { topic: String, source: TopicError },
    #[error("notification_topic: {topic:?}: only the cluster itself publishes there")]
    ReservedNotificationTopic { topic: String },
    /// The client id or the credentials do not fit into a CONNECT.
    #[error(transparent)]
    InvalidConnect(#[from] EncodeError),
}

/// None of a bridge's addresses has accepted the connection. It holds each address with its error.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|(address, error)| format!("{address}: {error}")).collect::<Vec<_>>().join("; "))]
pub struct BridgeConnectError(pub Vec<(String, io::Error)>);

/// Why an established bridge connection has ended, or cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BridgeLinkError {
    #[error("the other broker has closed the connection")]
    Closed,
    #[error("the other broker has closed the connection: {0:?}")]
    Disconnected(ReasonCode),
    #[error("the other broker does not acknowledge a message")]
    AckTimeout,
    #[error("the other broker does not answer pings")]
    PingTimeout,
    #[error("the other broker acknowledges more messages than were sent")]
    UnexpectedAck,
    /// The sending half was dropped or has timed out.
    #[error("messages could not be sent")]
    SenderClosed,
    #[error("failed to read events for $SYS: {0}")]
    SystemTopics(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}
