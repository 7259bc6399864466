//! Serialization of the roster for snapshots and backups.
//!
//! A snapshot is a header followed by one record per session, pending will, registry entry, absence and queue of a
//! shared subscription.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{self as wire, RosterSnapshotHeader, SetRegistryEntry, Subscription};

use super::clock::RosterClock;
use super::level::{DEVICE_PRESENCE, INITIAL_LEVEL};
use super::presence::PresenceState;
use super::{
    NodeTable, PeerInfo, Registry, Roster, RosterSession, SessionOwner, SessionTable, ShardTable, SharedGroupIndex,
    SubscriptionMap, WillStore,
};
use crate::snapshot_records::{SnapshotDecodeError, read_record, write_record};

impl Roster {
    /// Writes a snapshot of the roster. Equal states give equal bytes.
    pub fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        let mut buffer = Vec::new();
        write_record(&self.to_header(), &mut buffer, out)?;
        for (client_id, session) in self.sessions.iter_with_ids() {
            let announced_as =
                self.presence.announced_client_id(session).filter(|announced| ***announced != *client_id);
            let announced_as = announced_as.map(ToString::to_string);
            write_record(&wire::SessionRecord { announced_as, ..session.to_wire(client_id) }, &mut buffer, out)?;
        }
        for will in self.wills.records() {
            write_record(&will, &mut buffer, out)?;
        }
        for entry in self.registry.records() {
            write_record(&entry, &mut buffer, out)?;
        }
        for absence in self.presence.absence_records() {
            write_record(&absence, &mut buffer, out)?;
        }
        for queue in self.shared_groups.records() {
            write_record(&queue, &mut buffer, out)?;
        }
        for suspended in self.shared_groups.suspended_records() {
            write_record(suspended, &mut buffer, out)?;
        }
        Ok(())
    }

    /// Reads a snapshot, and rebuilds the indexes that it does not contain.
    pub fn read_from(input: &mut impl Read) -> Result<Roster, SnapshotDecodeError> {
        let header: RosterSnapshotHeader = read_record(input)?;
        let mut roster = Roster::from_header(&header);
        for _ in 0..header.session_count {
            roster.restore_session(read_record(input)?);
        }
        for _ in 0..header.will_count {
            roster.wills.restore(read_record(input)?);
        }
        for _ in 0..header.registry_entry_count {
            let SetRegistryEntry { section, name, value, .. } = read_record(input)?;
            roster.registry.set(&section, &name, Some(value.unwrap_or_default()));
        }
        for _ in 0..header.absence_count {
            roster.presence.restore_absence(read_record(input)?);
        }
        // Queues and presence groups come after the registry, which has their definitions.
        for _ in 0..header.group_queue_count {
            let queue = roster.queue_builder().build(&read_record(input)?);
            roster.shared_groups.restore_queue(queue);
        }
        for _ in 0..header.suspended_queue_count {
            roster.shared_groups.restore_suspended(read_record(input)?);
        }
        roster.presence.rebuild_groups(&roster.registry, &roster.sessions);
        Ok(roster)
    }

    fn to_header(&self) -> RosterSnapshotHeader {
        // Without `..`, a new field does not compile until it is stored.
        let Roster {
            cluster_id,
            limits,
            clock,
            seq,
            levels_above_initial,
            recovery,
            nodes,
            sessions,
            wills,
            shards,
            registry,
            presence,
            shared_groups,
        } = self;
        let mut header = RosterSnapshotHeader {
            cluster_id: *cluster_id,
            limits: Some(*limits),
            log_time_ms: clock.time.0,
            // Omit it while it equals the log time, so that versions without this field compute the same state hash.
            wall_time_ms: if clock.wall_time_ms == clock.time.0 { 0 } else { clock.wall_time_ms },
            seq: seq.0,
            levels_above_first: *levels_above_initial,
            recovery: recovery.clone(),
            registry_entry_count: registry.count() as u64,
            ..RosterSnapshotHeader::default()
        };
        nodes.write_header(&mut header);
        sessions.write_header(&mut header);
        wills.write_header(&mut header);
        shards.write_header(&mut header);
        presence.write_header(&mut header);
        shared_groups.write_header(&mut header);
        header
    }

    /// Creates the roster that a snapshot's header describes, without the records that follow it.
    fn from_header(header: &RosterSnapshotHeader) -> Roster {
        Roster {
            cluster_id: header.cluster_id,
            limits: header.limits.unwrap_or_default(),
            clock: RosterClock::new(LogTime(header.log_time_ms), header.wall_time_ms),
            seq: header.seq(),
            levels_above_initial: header.levels_above_first,
            recovery: header.recovery.clone(),
            nodes: NodeTable::from_header(header),
            sessions: SessionTable::from_header(header),
            wills: WillStore::from_header(header),
            shards: ShardTable::from_header(header),
            registry: Registry::default(),
            presence: PresenceState::from_header(header, INITIAL_LEVEL + header.levels_above_first >= DEVICE_PRESENCE),
            shared_groups: SharedGroupIndex::from_header(header),
        }
    }

    /// Adds a session from a snapshot, and enters it in the indexes of the other parts.
    fn restore_session(&mut self, mut record: wire::SessionRecord) {
        let client_id = record.client_id.clone();
        let announced_as = record.announced_as.take();
        let session = RosterSession::from_wire(record);
        self.presence
            .restore_session(ClientId::from_validated(announced_as.as_deref().unwrap_or(&client_id)), &session);
        self.shared_groups.add_session(ClientId::from_validated(&client_id), &session);
        self.sessions.insert(ClientId::from_validated(&client_id), session);
    }
}

impl RosterSession {
    fn to_wire(&self, client_id: &ClientId) -> wire::SessionRecord {
        // The pattern names every field, so that the compiler reports a new one that snapshots would lose.
        let RosterSession {
            epoch,
            incarnation,
            registered,
            device,
            has_proved_name,
            is_ephemeral,
            durable,
            is_inbox_settled,
            owner,
            connected_at_ms,
            connect_received_at,
            disconnected_at,
            session_expiry_secs,
            protocol_level,
            clean_start,
            keep_alive_secs,
            grace_ms,
            ref peer,
            ref subscriptions,
            ref will,
        } = *self;
        wire::SessionRecord {
            client_id: client_id.into(),
            epoch: epoch.0,
            incarnation: incarnation.0,
            owner: owner.map(|owner| wire::OwnerRecord {
                node: owner.node.0,
                node_epoch: owner.node_epoch.0,
                connection: owner.connection,
            }),
            connected_at_ms,
            connect_received_at_ms: connect_received_at.0,
            disconnected_at_ms: disconnected_at.map(|at| at.0),
            session_expiry_secs,
            protocol_level: protocol_level.into(),
            clean_start,
            keep_alive_secs: keep_alive_secs.into(),
            username: peer.username().map(Into::into),
            peername: peer.peername().into(),
            sockname: peer.sockname().into(),
            subscriptions: subscriptions
                .iter()
                .map(|(filter, options)| Subscription { filter: filter.to_string(), options: Some(*options) })
                .collect(),
            durable,
            is_inbox_settled,
            registered,
            device,
            grace_ms,
            has_proved_name,
            is_ephemeral,
            announced_as: None,
            will: will.as_deref().cloned(),
        }
    }

    fn from_wire(record: wire::SessionRecord) -> RosterSession {
        let epoch = record.epoch();
        let incarnation = record.incarnation();
        let subscriptions: SubscriptionMap = record
            .subscriptions
            .into_iter()
            .map(|subscription| (subscription.filter.into(), subscription.options.unwrap_or_default()))
            .collect();
        RosterSession {
            epoch,
            incarnation,
            owner: record.owner.map(|owner| SessionOwner {
                node: owner.node(),
                node_epoch: owner.node_epoch(),
                connection: owner.connection,
            }),
            connected_at_ms: record.connected_at_ms,
            connect_received_at: LogTime(record.connect_received_at_ms),
            disconnected_at: record.disconnected_at_ms.map(LogTime),
            session_expiry_secs: record.session_expiry_secs,
            protocol_level: record.protocol_level as u8,
            clean_start: record.clean_start,
            keep_alive_secs: record.keep_alive_secs as u16,
            peer: PeerInfo::new(record.username.as_deref(), &record.peername, &record.sockname),
            subscriptions,
            durable: record.durable,
            is_inbox_settled: record.is_inbox_settled,
            registered: record.registered,
            device: record.device,
            grace_ms: record.grace_ms,
            has_proved_name: record.has_proved_name,
            is_ephemeral: record.is_ephemeral,
            will: record.will.map(Arc::new),
        }
    }
}
