//! Tests of the store and its queries, and their helpers. `model` compares them with a plain replay of the events.

mod devices;
mod model;
mod queries;
mod storage;

use std::borrow::Cow;

use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{
    ConnectedEvent, DisconnectedEvent, ExpirePresence, LifecycleEvent, NodeUp, PresenceSettings, Reason, RosterBatch,
    RosterCommand, SetRegistryEntry, lifecycle_event, roster_command,
};
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::{MAX_SUPPORTED_LEVEL, raise_commands};
use rollcall_state::roster::presence::PRESENCE_GROUPS_SECTION;
use tempfile::TempDir;

use crate::*;

const START_MS: u64 = 1_000_000;
const FLAPPING_CONNECTS: u32 = 5;
const FLAPPING_WINDOW_MS: u64 = 1_000;

/// Registered clients for tests.
#[derive(Default)]
struct TestRegistry(Vec<RegisteredClient>);

impl RegisteredClients for TestRegistry {
    fn keys(&self) -> Box<dyn Iterator<Item = Cow<'_, str>> + '_> {
        Box::new(self.0.iter().map(|client| client.key().into()))
    }

    fn get(&self, name: &str) -> Option<RegisteredClient> {
        self.0.iter().find(|client| client.name.eq_ignore_ascii_case(name)).cloned()
    }
}

/// A store with a manual clock, and a roster that has the settings and the group `north`.
struct TestHistory {
    dir: TempDir,
    store: PresenceStore,
    roster: Roster,
    batch_number: u64,
    registry: TestRegistry,
    now_ms: u64,
    /// All events so far. Those after the store's position are indexed by [`Self::view`].
    events: Vec<LifecycleEvent>,
}

impl TestHistory {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = PresenceStore::create(dir.path(), 9, HistoryOrigin::COMPLETE).unwrap();
        store.install().unwrap();
        let roster = Roster::default();
        let registry = TestRegistry::default();
        let mut history =
            TestHistory { dir, store, roster, batch_number: 0, registry, now_ms: START_MS, events: vec![] };
        history.apply(roster_command::Kind::NodeUp(NodeUp { name: "node-1".into(), ..NodeUp::default() }));
        for command in raise_commands(history.roster.level(), MAX_SUPPORTED_LEVEL) {
            history.apply(command);
        }
        history.set_retention(u64::MAX);
        history.set_group("north", r#"{"client_id":"north-*"}"#);
        history
    }

    fn set_retention(&mut self, retention_ms: u64) {
        self.apply(roster_command::Kind::SetPresence(PresenceSettings {
            grace_ms: 0,
            retention_ms,
            flapping_connects: FLAPPING_CONNECTS,
            flapping_window_ms: FLAPPING_WINDOW_MS,
        }));
    }

    fn set_group(&mut self, name: &str, definition: &'static str) {
        self.apply(roster_command::Kind::SetRegistryEntry(SetRegistryEntry {
            section: PRESENCE_GROUPS_SECTION.into(),
            name: name.into(),
            value: Some(definition.into()),
            ..SetRegistryEntry::default()
        }));
    }

    /// Applies a command to the roster, and keeps its events.
    fn apply(&mut self, kind: roster_command::Kind) {
        let node_epoch = self.batch_number.min(1);
        self.batch_number += 1;
        let commands = vec![RosterCommand { kind: Some(kind) }];
        let batch = RosterBatch { node: 1, node_epoch, number: self.batch_number, commands, ..RosterBatch::default() };
        self.events.extend(self.roster.apply(LogTime(self.now_ms), &batch).events);
    }

    fn expire_before(&mut self, before_ms: u64) {
        self.apply(roster_command::Kind::ExpirePresence(ExpirePresence { before_ms }));
    }

    /// Deletes what has expired.
    fn prune(&self) {
        self.store
            .prune(self.roster.presence().expired_before_ms(), self.roster.presence().forgotten_before_ms())
            .unwrap();
    }

    /// Adds an event, whose address ends with its `seq`, and returns it for changes.
    fn emit(&mut self, client_id: &str, body: lifecycle_event::Body) -> &mut LifecycleEvent {
        let seq = self.events.len() as u64 + 1;
        self.events.push_mut(LifecycleEvent {
            seq,
            time_ms: self.now_ms,
            client_id: client_id.into(),
            epoch: 1,
            node_name: format!("node-{}", seq % 3),
            username: Some("ann".into()),
            peername: format!("192.0.2.7:{seq}"),
            body: Some(body),
            ..LifecycleEvent::default()
        })
    }

    fn connect(&mut self, client_id: &str) -> &mut LifecycleEvent {
        self.emit(client_id, lifecycle_event::Body::Connected(ConnectedEvent::default()))
    }

    fn disconnect(&mut self, client_id: &str, reason: Reason) {
        let body = DisconnectedEvent { reason: reason.into(), ..DisconnectedEvent::default() };
        self.emit(client_id, lifecycle_event::Body::Disconnected(body));
    }

    fn refuse(&mut self, client_id: &str, registered_name: &str) {
        let reason = Reason::NotAuthenticated.into();
        let body = DisconnectedEvent { reason, registered_name: registered_name.into(), ..Default::default() };
        let event = self.emit(client_id, lifecycle_event::Body::Disconnected(body));
        event.epoch = 0;
        event.username = Some("mallory".into());
    }

    /// Indexes the new events, and returns a view.
    fn view(&self) -> PresenceView {
        let indexed = self.store.position().unwrap().seq.0 as usize;
        self.store.append(&self.events[indexed..].iter().collect()).unwrap();
        self.store.view(self.roster.clone(), self.now_ms).unwrap()
    }

    fn client(&self, name: &str) -> Option<ClientPresence> {
        self.view().client(name, None, &self.registry).unwrap()
    }

    fn client_ids(&self, filter: PresenceFilter<'_>) -> Vec<String> {
        let page = self.view().list(&filter, &self.registry, None, 1_000).unwrap();
        assert_eq!(page.count, page.items.len() as u64);
        page.items.into_iter().map(|client| client.client_id).collect()
    }
}

const WHOLE_HISTORY: HistoryRequest = HistoryRequest { since_ms: None, until_ms: None, cursor: None, limit: 1_000 };
