//! What a run records about presence (P15): its configuration, the events that concern it, and the nodes' answers.

use std::time::Duration;

use serde_json::Value;

use crate::history::{InvalidEvent, LoggedEvent, LoggedEventKind};

/// The input of the presence checker, besides the clients' connection records.
#[derive(Debug, Clone, Default)]
pub struct PresenceHistory {
    /// The value of `presence.grace`.
    pub default_grace: Duration,
    pub groups: Vec<PresenceGroup>,
    /// The MQTT ports by node index.
    pub mqtt_ports: Vec<u16>,
    /// The real time at the start of the run, in milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    /// The offset of the nodes' wall clocks until a fault corrects them.
    pub initial_clock_offset_ms: i64,
    /// All connects, disconnects, refusals and settled events, in log order.
    pub events: Vec<PresenceEvent>,
    pub answers: Vec<PresenceAnswer>,
    /// Descriptions of the queries that failed although all faults were over.
    pub failed_queries: Vec<String>,
}

impl PresenceHistory {
    /// Returns the groups of the client that caused `event`.
    pub fn groups_of<'a>(&'a self, event: &'a PresenceEvent) -> impl Iterator<Item = &'a PresenceGroup> {
        self.groups.iter().filter(|group| group.contains(event))
    }

    /// Returns the sorted names of [`Self::groups_of`].
    pub fn group_names_of(&self, event: &PresenceEvent) -> Vec<String> {
        let mut names: Vec<String> = self.groups_of(event).map(|group| group.name.to_owned()).collect();
        names.sort_unstable();
        names
    }

    /// Returns the index of the node that accepted a connect.
    pub fn node_of(&self, connect: &PresenceEvent) -> Option<usize> {
        self.mqtt_ports.iter().position(|port| *port == connect.listener_port)
    }
}

/// The definition of a presence group.
#[derive(Debug, Clone, Copy)]
pub struct PresenceGroup {
    pub name: &'static str,
    pub members: GroupMembers,
    pub grace: Option<Duration>,
    pub max_connections: Option<u64>,
}

/// Selects the members of a presence group.
#[derive(Debug, Clone, Copy)]
pub enum GroupMembers {
    ClientIdPrefix(&'static str),
    UsernamePrefix(&'static str),
}

impl PresenceGroup {
    /// Returns whether the client that caused `event` is a member.
    pub fn contains(&self, event: &PresenceEvent) -> bool {
        match self.members {
            GroupMembers::ClientIdPrefix(prefix) => event.logged.client.starts_with(prefix),
            GroupMembers::UsernamePrefix(prefix) => event.username.starts_with(prefix),
        }
    }
}

/// A lifecycle event with the additional fields that presence answers are compared with.
#[derive(Debug, Clone)]
pub struct PresenceEvent {
    pub logged: LoggedEvent,
    /// The `connected_at` or `disconnected_at`. Settled events repeat that of the connection.
    pub time_ms: u64,
    /// The `ended_at` of a disconnect, if it is earlier.
    pub ended_at_ms: Option<u64>,
    pub username: String,
    /// The MQTT port that the client connected to, or 0 if the event does not have it.
    pub listener_port: u16,
    /// The `reason` of a `client.offline`, which [`LoggedEvent`] leaves out.
    pub offline_reason: String,
    /// The sorted `groups` of a settled event.
    pub groups: Vec<String>,
}

impl PresenceEvent {
    /// Extends `logged` with more fields of its JSON. Returns `None` for subscription events.
    ///
    /// # Errors
    /// Fails if the event lacks its time.
    pub fn from_json(logged: &LoggedEvent, value: &Value) -> Result<Option<Self>, InvalidEvent> {
        let field = match logged.kind {
            LoggedEventKind::Connected | LoggedEventKind::Online => "connected_at",
            LoggedEventKind::Disconnected | LoggedEventKind::Offline => "disconnected_at",
            LoggedEventKind::Subscribed | LoggedEventKind::Unsubscribed => return Ok(None),
        };
        let time_ms = value[field].as_u64();
        let time_ms = time_ms.ok_or_else(|| InvalidEvent::MissingNumber { field, event: value.clone() })?;
        let port = value["sockname"].as_str().and_then(|address| address.rsplit(':').next()?.parse().ok());
        let offline_reason = value["reason"].as_str().filter(|_| logged.kind == LoggedEventKind::Offline);
        Ok(Some(Self {
            logged: logged.clone(),
            time_ms,
            ended_at_ms: value["ended_at"].as_u64().filter(|ended_at_ms| *ended_at_ms != time_ms),
            username: value["username"].as_str().unwrap_or_default().to_owned(),
            listener_port: port.unwrap_or_default(),
            offline_reason: offline_reason.unwrap_or_default().to_owned(),
            groups: sorted_strings(&value["groups"]),
        }))
    }

    /// Returns the time that the history has for this event.
    pub fn history_time_ms(&self) -> u64 {
        self.ended_at_ms.unwrap_or(self.time_ms)
    }

    /// Returns whether this is a connect, or the end of a connection that was accepted.
    pub fn is_transition(&self) -> bool {
        matches!(self.logged.kind, LoggedEventKind::Connected | LoggedEventKind::Disconnected) && !self.is_refusal()
    }

    pub fn is_refusal(&self) -> bool {
        self.logged.kind == LoggedEventKind::Disconnected && self.logged.epoch == 0
    }
}

/// Returns the strings of a JSON array in sorted order.
pub fn sorted_strings(array: &Value) -> Vec<String> {
    let strings = array.as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut strings: Vec<String> = strings.map(str::to_owned).collect();
    strings.sort_unstable();
    strings
}

/// A range of event times, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRange {
    pub since_ms: u64,
    pub until_ms: u64,
}

/// One node's answer to one presence query, with all its pages.
#[derive(Debug, Clone)]
pub struct PresenceAnswer {
    pub node: usize,
    /// The position in the event log at which the node claims that the answer is true.
    pub seq: u64,
    pub content: AnswerContent,
}

/// A presence query together with its result.
#[derive(Debug, Clone)]
pub enum AnswerContent {
    /// `GET /presence/{clientid}`.
    Record { client_id: String, at_ms: Option<u64>, record: PresenceRecord },
    /// `GET /presence`.
    List { filter: ListFilter, items: Vec<PresenceRecord>, count: u64 },
    /// `GET /presence/{clientid}/history`. `range` is the one that the node reports.
    History {
        client_id: String,
        requested: Option<TimeRange>,
        range: TimeRange,
        intervals: Vec<PresenceInterval>,
        uptime: f64,
    },
    /// `GET /presence-groups/{name}/uptime`.
    GroupUptime { group: &'static str, requested: TimeRange, uptime: GroupUptime },
}

/// The parameters of `GET /presence`.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListFilter {
    pub at_ms: Option<u64>,
    pub online: Option<bool>,
    pub group: Option<&'static str>,
}

/// The fields of a client's record that the event log determines. Absent texts are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PresenceRecord {
    pub client_id: String,
    pub online: bool,
    pub since_ms: Option<u64>,
    pub reason: String,
    pub username: String,
    pub peer: String,
    pub node: String,
    /// Sorted by name.
    pub groups: Vec<String>,
    /// The reason and time of the last refusal.
    pub last_refusal: Option<(String, u64)>,
}

/// One connection in a client's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresenceInterval {
    pub connected_at_ms: u64,
    pub disconnected_at_ms: Option<u64>,
    pub reason: String,
    pub node: String,
    pub peer: String,
}

/// The uptime of a group during a range of time.
#[derive(Debug, Clone)]
pub struct GroupUptime {
    pub range: TimeRange,
    pub clients: u64,
    pub uptime: Option<f64>,
    pub step_ms: u64,
    /// The start of each step, and the mean number of online members during it.
    pub curve: Vec<(u64, f64)>,
}
