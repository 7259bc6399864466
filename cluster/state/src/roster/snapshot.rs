//! The roster as bytes: one header, then one record per session, per pending will and per entry of the registry, each with its length before it.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rollcall_proto::ids::{LogTime, NodeId};
use rollcall_proto::schema::roster::{self as wire, Header, Subscription};

use super::index::{DeviceSessions, SessionsOfClients};
use super::own::OwnConnections;
use super::subscription_map::SubscriptionMap;
use super::will::Wills;
use super::{Owner, Peer, Roster, Session, registry};
use crate::pages::PageMap;
use crate::records::{SnapshotError, read_record, write_record};
use crate::sorted::SortedMap;

impl Roster {
    pub fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        let header = Header {
            cluster_id: self.cluster_id,
            limits: Some(self.limits),
            time: self.time.0,
            seq: self.seq.0,
            forgotten_epoch: self.forgotten_epoch.0,
            connections: self.connections,
            nodes: self.nodes.values().cloned().collect(),
            orphans: self.orphans.values().copied().collect(),
            sessions: self.sessions.len() as u64,
            wills: self.wills.len() as u64,
            will_number: self.will_number(),
            placements: self.placements.clone(),
            replicas: self.replicas,
            removed: self.removed.iter().map(|node| node.0).collect(),
            levels_above_first: self.raised,
            entries: self.registry.len() as u64,
            wills_delivered: self.wills_delivered(),
            // Left out while it says nothing new, so that nodes without this field have the same hash of the state.
            date: if self.date == self.time.0 { 0 } else { self.date },
        };
        let mut buffer = Vec::new();
        write_record(&header, &mut buffer, out)?;
        for entry in self.sessions.iter() {
            write_record(&entry.value.to_wire(&entry.key), &mut buffer, out)?;
        }
        for will in self.wills.records() {
            write_record(&will, &mut buffer, out)?;
        }
        for entry in self.registry_records() {
            write_record(&entry, &mut buffer, out)?;
        }
        Ok(())
    }

    pub fn read_from(input: &mut impl Read) -> Result<Roster, SnapshotError> {
        let header: Header = read_record(input)?;
        let mut sessions = PageMap::default();
        let mut belongings = SessionsOfClients::default();
        let mut devices = DeviceSessions::default();
        let mut own_connections = OwnConnections::default();
        for _ in 0..header.sessions {
            let record: wire::Session = read_record(input)?;
            let client_id = record.client_id.clone();
            let session = Session::from_wire(record);
            belongings.replace(None, Some(&session));
            devices.replace(&client_id, None, Some(&session));
            own_connections.begin(&session);
            sessions.insert(&client_id, session);
        }
        let mut wills = Wills::numbered(header.will_number, header.wills_delivered);
        for _ in 0..header.wills {
            wills.restore(read_record(input)?);
        }
        let mut registry = SortedMap::default();
        for _ in 0..header.entries {
            registry::restore(&mut registry, read_record(input)?);
        }
        Ok(Roster {
            cluster_id: header.cluster_id,
            limits: header.limits.unwrap_or_default(),
            time: LogTime(header.time),
            date: if header.date == 0 { header.time } else { header.date },
            seq: header.seq(),
            forgotten_epoch: header.forgotten_epoch(),
            connections: header.connections,
            own_connections,
            nodes: header.nodes.into_iter().map(|node| (node.id(), node)).collect(),
            orphans: header.orphans.into_iter().map(|orphans| ((orphans.node(), orphans.epoch()), orphans)).collect(),
            sessions,
            belongings,
            devices,
            wills,
            placements: header.placements,
            replicas: header.replicas,
            removed: header.removed.into_iter().map(NodeId).collect(),
            raised: header.levels_above_first,
            registry,
        })
    }
}

impl Session {
    fn to_wire(&self, client_id: &str) -> wire::Session {
        wire::Session {
            client_id: client_id.into(),
            epoch: self.epoch.0,
            incarnation: self.incarnation.0,
            owner: self.owner.map(|owner| wire::Owner {
                node: owner.node.0,
                node_epoch: owner.node_epoch.0,
                connection: owner.connection,
            }),
            connected_at: self.connected_at,
            disconnected_at: self.disconnected_at.map(|at| at.0),
            session_expiry: self.session_expiry,
            protocol_level: self.protocol_level.into(),
            clean_start: self.clean_start,
            keep_alive: self.keep_alive.into(),
            username: self.peer.username().map(Into::into),
            peername: self.peer.peername().into(),
            sockname: self.peer.sockname().into(),
            subscriptions: self
                .subscriptions
                .iter()
                .map(|(filter, options)| Subscription { filter: filter.to_string(), options: Some(*options) })
                .collect(),
            durable: self.durable,
            registered: self.registered,
            device: self.device,
            will: self.will.as_deref().cloned(),
        }
    }

    fn from_wire(record: wire::Session) -> Session {
        let epoch = record.epoch();
        let incarnation = record.incarnation();
        let subscriptions: SubscriptionMap = record
            .subscriptions
            .into_iter()
            .map(|subscription| (subscription.filter.into(), subscription.options.unwrap_or_default()))
            .collect();
        Session {
            epoch,
            incarnation,
            owner: record.owner.map(|owner| Owner {
                node: owner.node(),
                node_epoch: owner.node_epoch(),
                connection: owner.connection,
            }),
            connected_at: record.connected_at,
            disconnected_at: record.disconnected_at.map(LogTime),
            session_expiry: record.session_expiry,
            protocol_level: record.protocol_level as u8,
            clean_start: record.clean_start,
            keep_alive: record.keep_alive as u16,
            peer: Peer::new(record.username.as_deref(), &record.peername, &record.sockname),
            subscriptions,
            durable: record.durable,
            registered: record.registered,
            device: record.device,
            will: record.will.map(Arc::new),
        }
    }
}
