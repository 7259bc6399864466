//! Accessors for lifecycle events, and assertions that must hold for every event stream.

use std::collections::BTreeMap;

use serde_json::Value;

/// Returns a string field of an event, or an empty string if it is missing.
pub fn string_field<'a>(event: &'a Value, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

/// Returns a numeric field of an event. Panics if it is missing.
pub fn u64_field(event: &Value, field: &str) -> u64 {
    event[field].as_u64().unwrap_or_else(|| panic!("{field} is no number in {event}"))
}

/// Returns the events of one client id, in order.
pub fn events_of_client(events: &[Value], client_id: &str) -> Vec<Value> {
    events.iter().filter(|event| string_field(event, "clientid") == client_id).cloned().collect()
}

/// Returns the reasons of one client id's disconnects, in order.
pub fn disconnect_reasons(events: &[Value], client_id: &str) -> Vec<String> {
    let events = events_of_client(events, client_id);
    let disconnects = events.iter().filter(|event| string_field(event, "event") == "client.disconnected");
    disconnects.map(|event| string_field(event, "reason").to_owned()).collect()
}

/// Formats an event as `client.connected` or `client.disconnected(reason)`, for comparing sequences of events.
pub fn event_summary(event: &Value) -> String {
    match event["reason"].as_str() {
        Some(reason) => format!("{}({reason})", string_field(event, "event")),
        None => string_field(event, "event").to_owned(),
    }
}

/// Panics unless every event's `seq` is its predecessor's plus one.
pub fn assert_gap_free(events: &[Value]) {
    for pair in events.windows(2) {
        let before = u64_field(&pair[0], "seq");
        let after = u64_field(&pair[1], "seq");
        assert_eq!(after, before + 1, "a gap in seq between {} and {}", pair[0], pair[1]);
    }
}

/// Panics at the first event in which two nodes differ.
pub fn assert_identical(one: &[Value], other: &[Value]) {
    for (a, b) in one.iter().zip(other) {
        assert_eq!(a, b, "two nodes report different events");
    }
    assert_eq!(one.len(), other.len(), "two nodes report different numbers of events");
}

/// Panics unless each client's connect and disconnect events alternate, each pair has the same epoch and node, and
/// epochs rise.
///
/// An epoch rises by exactly one at a takeover, and by any amount after a session was removed. Events of refused
/// connections are ignored.
pub fn assert_alternating(events: &[Value]) {
    let mut histories: BTreeMap<&str, ClientEventHistory<'_>> = BTreeMap::new();
    for event in events {
        let history = histories.entry(string_field(event, "clientid")).or_default();
        match string_field(event, "event") {
            "client.connected" => history.connect(event),
            "client.disconnected" if !is_refusal(event) => history.disconnect(event),
            _ => {}
        }
    }
}

/// The state of one client id after the events so far.
#[derive(Debug, Default)]
struct ClientEventHistory<'a> {
    /// The epoch and node of the connection that is open.
    open: Option<(u64, &'a str)>,
    last_epoch: u64,
    taken_over: bool,
}

impl<'a> ClientEventHistory<'a> {
    fn connect(&mut self, event: &'a Value) {
        let epoch = u64_field(event, "epoch");
        assert!(self.open.is_none(), "connected twice without a disconnected between: {event}");
        assert!(epoch > self.last_epoch, "epochs rise, the last was {}: {event}", self.last_epoch);
        if self.taken_over {
            assert_eq!(epoch, self.last_epoch + 1, "epochs rise by one at a takeover: {event}");
        }
        self.last_epoch = epoch;
        self.open = Some((epoch, string_field(event, "node")));
    }

    fn disconnect(&mut self, event: &'a Value) {
        let (epoch, node) = self.open.take().unwrap_or_else(|| panic!("disconnected without connected: {event}"));
        assert_eq!(u64_field(event, "epoch"), epoch, "a disconnected has its connected's epoch: {event}");
        let reason = string_field(event, "reason");
        // If the node died, a surviving node reports the disconnect.
        if reason != "server_internal_error" {
            assert_eq!(string_field(event, "node"), node, "a disconnected names its connected's node: {event}");
        }
        self.taken_over = reason == "takeovered";
    }
}

/// Returns whether `event` reports a refused connection, which has epoch 0.
fn is_refusal(event: &Value) -> bool {
    u64_field(event, "epoch") == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn connected(seq: u64, epoch: u64) -> Value {
        json!({"event": "client.connected", "clientid": "a", "seq": seq, "epoch": epoch, "node": "n:1"})
    }

    fn disconnected(seq: u64, epoch: u64, node: &str) -> Value {
        json!({"event": "client.disconnected", "clientid": "a", "seq": seq, "epoch": epoch, "node": node,
            "reason": "takeovered"})
    }

    #[test]
    fn alternating_stream_passes() {
        assert_alternating(&[connected(1, 7), disconnected(2, 7, "n:1"), connected(3, 8)]);
    }

    #[test]
    #[should_panic(expected = "connected twice")]
    fn two_simultaneous_owners_are_detected() {
        assert_alternating(&[connected(1, 7), connected(2, 8)]);
    }

    #[test]
    #[should_panic(expected = "epochs rise by one at a takeover")]
    fn epoch_skipped_by_takeover_is_detected() {
        assert_alternating(&[connected(1, 7), disconnected(2, 7, "n:1"), connected(3, 9)]);
    }

    #[test]
    #[should_panic(expected = "epochs rise, the last was 7")]
    fn reused_epoch_is_detected() {
        assert_alternating(&[connected(1, 7), disconnected(2, 7, "n:1"), connected(3, 7)]);
    }

    #[test]
    #[should_panic(expected = "names its connected's node")]
    fn wrong_node_is_detected() {
        assert_alternating(&[connected(1, 7), disconnected(2, 7, "n:2")]);
    }

    #[test]
    #[should_panic(expected = "a gap in seq")]
    fn gap_is_detected() {
        assert_gap_free(&[connected(1, 7), disconnected(3, 7, "n:1")]);
    }
}
