//! The protobuf messages that nodes exchange and store on disk, generated from `proto/*.proto`, and the ids in them.

/// The generated code, with one module for each protobuf package.
#[allow(clippy::all, clippy::unwrap_used, clippy::too_many_lines, missing_docs)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

/// The protobuf types for the contents of a backup file.
pub use generated::rollcall::backup::v1 as backup;
/// The protobuf types for application messages.
pub use generated::rollcall::message::v1 as message;
/// The protobuf types for requests and replies between nodes.
pub use generated::rollcall::node::v1 as node;
/// The protobuf types for the roster's commands, outcomes, events and snapshots.
pub use generated::rollcall::roster::v1 as roster;
/// The protobuf types for the shards' commands, outcomes and snapshots.
pub use generated::rollcall::shard::v1 as shard;

mod fields;
pub mod ids;

use rollcall_proto::reason::DisconnectReason;

/// Implements the conversions between [`DisconnectReason`] and its protobuf form, from pairs of their variants.
macro_rules! same_reasons {
    ($($reason:ident = $logged:ident,)*) => {
        impl From<roster::Reason> for DisconnectReason {
            /// Converts a disconnect reason from its protobuf form. `Unspecified`, which no version of Rollcall writes,
            /// becomes an internal error.
            fn from(reason: roster::Reason) -> Self {
                match reason {
                    $(roster::Reason::$logged => DisconnectReason::$reason,)*
                    roster::Reason::Unspecified => DisconnectReason::ServerInternalError,
                }
            }
        }

        impl From<DisconnectReason> for roster::Reason {
            fn from(reason: DisconnectReason) -> Self {
                match reason { $(DisconnectReason::$reason => roster::Reason::$logged,)* }
            }
        }
    };
}

same_reasons! {
    Normal = Normal,
    TakenOver = Takeovered,
    Kicked = Kicked,
    KeepAliveTimeout = KeepaliveTimeout,
    NotAuthenticated = NotAuthenticated,
    AuthenticationExpired = AuthenticationExpired,
    NotAuthorized = NotAuthorized,
    TcpClosed = TcpClosed,
    PingWithoutConnect = PingWithoutConnect,
    TooManyConnections = TooManyConnection,
    GoAway = GoAway,
    ClientIdTooLong = ClientIdTooLong,
    ClientIdInvalid = ClientIdInvalid,
    ClientIdRequired = ClientIdRequired,
    BadWillMessage = BadWillMessage,
    ServerInternalError = ServerInternalError,
}
