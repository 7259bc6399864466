//! The JSON format of the events about presence: the settled ones, which ignore short absences, and erasures.

use rollcall_schema::roster::{ErasePresence, LifecycleEvent, OfflineEvent, OnlineEvent};
use serde::Serialize;

use super::{name, reason_name};

/// A client has connected for the first time, or for the first time since its `client.offline`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = OnlineShape))]
pub struct OnlineEventJson<'a> {
    clientid: &'a str,
    event: &'static str,
    timestamp: u64,
    node: &'a str,
    /// Empty if the client sent no username.
    username: &'a str,
    peername: &'a str,
    connected_at: u64,
    /// The names of the client's presence groups.
    groups: &'a [String],
    seq: u64,
    epoch: u64,
}

/// A client has stayed away for its grace time. The fields describe its last connection.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = OfflineShape))]
pub struct OfflineEventJson<'a> {
    clientid: &'a str,
    event: &'static str,
    timestamp: u64,
    node: &'a str,
    /// Empty if the client sent no username.
    username: &'a str,
    peername: &'a str,
    disconnected_at: u64,
    /// As in `client.disconnected`.
    ended_at: u64,
    reason: &'static str,
    /// The names of the client's presence groups.
    groups: &'a [String],
    seq: u64,
    epoch: u64,
}

/// Clients were erased from the presence history.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ErasedShape))]
pub struct ErasedEventJson<'a> {
    /// The client id or registered name that an operator has retired. Empty for one-time clients.
    clientid: &'a str,
    event: &'static str,
    timestamp: u64,
    node: &'a str,
    /// `retired`, or `max_bytes` if one-time clients were dropped to make room.
    detail: &'static str,
    seq: u64,
}

impl<'a> ErasedEventJson<'a> {
    pub(super) fn new(event: &'a LifecycleEvent, node: &'a str, body: &ErasePresence) -> Self {
        ErasedEventJson {
            clientid: &event.client_id,
            event: name(event),
            timestamp: event.time_ms,
            node,
            detail: if body.one_time.is_some() { "max_bytes" } else { "retired" },
            seq: event.seq,
        }
    }
}

impl<'a> OnlineEventJson<'a> {
    pub(super) fn new(event: &'a LifecycleEvent, node: &'a str, body: &'a OnlineEvent) -> Self {
        OnlineEventJson {
            clientid: &event.client_id,
            event: name(event),
            timestamp: event.time_ms,
            node,
            username: event.username(),
            peername: &event.peername,
            connected_at: body.connected_at_ms,
            groups: &body.groups,
            seq: event.seq,
            epoch: event.epoch,
        }
    }
}

impl<'a> OfflineEventJson<'a> {
    pub(super) fn new(event: &'a LifecycleEvent, node: &'a str, body: &'a OfflineEvent) -> Self {
        OfflineEventJson {
            clientid: &event.client_id,
            event: name(event),
            timestamp: event.time_ms,
            node,
            username: event.username(),
            peername: &event.peername,
            disconnected_at: body.disconnected_at_ms,
            ended_at: body.ended_at_ms.unwrap_or(body.disconnected_at_ms),
            reason: reason_name(body.reason()),
            groups: &body.groups,
            seq: event.seq,
            epoch: event.epoch,
        }
    }
}
