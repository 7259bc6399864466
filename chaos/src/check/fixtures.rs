//! Small pieces of histories for the checkers' tests.

use std::time::Duration;

use crate::history::{ConnectionRecord, ObservedEnd, LoggedEvent, LoggedEventKind, FaultSpan};
use crate::run::schedule::FaultKind;

pub fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The address of a client is its id, unless a test says otherwise.
pub fn event(seq: u64, kind: LoggedEventKind, client: &str, epoch: u64) -> LoggedEvent {
    let reason = if kind == LoggedEventKind::Disconnected { "normal" } else { "" };
    let (client, peer, reason) = (client.to_owned(), client.to_owned(), reason.to_owned());
    LoggedEvent { seq, kind, client, epoch, reason, peer, topic: String::new() }
}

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

pub fn span(fault: FaultKind, nodes: &[usize], from: u64, over: u64) -> FaultSpan {
    FaultSpan { fault, nodes: nodes.to_vec(), started_at: secs(from), healed_at: secs(over), recovered_at: secs(over) }
}
