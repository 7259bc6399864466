//! Constructors of history records for the checkers' unit tests.

use std::time::Duration;

use crate::history::{ConnectionRecord, FaultSpan, LoggedEvent, LoggedEventKind, ObservedEnd};
use crate::run::schedule::FaultKind;

pub fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Builds an event whose peer address equals its client id.
pub fn event(seq: u64, kind: LoggedEventKind, client: &str, epoch: u64) -> LoggedEvent {
    let reason = if kind == LoggedEventKind::Disconnected { "normal" } else { "" };
    let client = client.to_owned();
    let peer = client.clone();
    let reason = reason.to_owned();
    LoggedEvent { seq, kind, client, epoch, reason, peer, topic: String::new() }
}

/// Builds an MQTT 5.0 connection to node 0 that ends with a DISCONNECT. Times are in seconds.
pub fn connection(client: &str, granted: u64, ended: u64) -> ConnectionRecord {
    ConnectionRecord {
        client_id: client.into(),
        peer: client.into(),
        node: 0,
        is_v5: true,
        requested_at: secs(granted),
        granted_at: Some(secs(granted)),
        last_alive_at: secs(granted),
        ended_at: secs(ended),
        end: ObservedEnd::ClientDisconnect,
        superseded_at: None,
        late_subscribe: None,
        subscribed: Vec::new(),
    }
}

/// Builds a fault from which the cluster recovers as soon as it is healed. Times are in seconds.
pub fn fault_span(fault: FaultKind, nodes: &[usize], from: u64, recovered: u64) -> FaultSpan {
    FaultSpan {
        fault,
        nodes: nodes.to_vec(),
        cut_peer: None,
        started_at: secs(from),
        healed_at: secs(recovered),
        recovered_at: secs(recovered),
    }
}
