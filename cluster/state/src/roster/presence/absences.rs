//! The clients that have disconnected, but have not been reported as offline yet.

use std::sync::Arc;

use rollcall_proto::ids::{Epoch, LogTime, NodeId};
use rollcall_proto::schema::roster::{AbsenceRecord, Reason};

use crate::roster::PeerInfo;
use crate::sorted_map::SortedMap;

/// What the `client.offline` event needs to know about a client whose session may have ended.
#[derive(Debug)]
pub(in crate::roster) struct Absence {
    /// When the grace time ends.
    pub due_at: LogTime,
    pub grace_ms: u32,
    /// The epoch of the last connection.
    pub epoch: Epoch,
    pub disconnected_at_ms: u64,
    pub reason: Reason,
    /// The node that held the last connection.
    pub node: NodeId,
    pub peer: PeerInfo,
    pub registered: bool,
}

/// The absences by client id and by due time.
#[derive(Debug, Clone, Default)]
pub(in crate::roster) struct Absences {
    by_client: SortedMap<Arc<str>, Arc<Absence>>,
    by_due_time: SortedMap<(LogTime, Arc<str>), ()>,
}

impl Absences {
    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    pub fn contains(&self, client_id: &str) -> bool {
        self.by_client.get(client_id).is_some()
    }

    /// Adds the absence of a client that has none.
    pub fn insert(&mut self, client_id: Arc<str>, absence: Absence) {
        self.by_due_time.insert((absence.due_at, client_id.clone()), ());
        self.by_client.insert(client_id, Arc::new(absence));
    }

    pub fn remove(&mut self, client_id: &str) -> Option<Arc<Absence>> {
        let absence = self.by_client.remove(client_id)?;
        self.by_due_time.remove(&(absence.due_at, Arc::from(client_id)));
        Some(absence)
    }

    /// Returns the client whose grace time ended first, if any has ended by `now`.
    pub fn first_due(&self, now: LogTime) -> Option<&Arc<str>> {
        let ((due_at, client_id), ()) = self.by_due_time.first()?;
        (*due_at <= now).then_some(client_id)
    }

    /// Returns all absences as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = AbsenceRecord> + '_ {
        self.by_client.iter().map(|(client_id, absence)| AbsenceRecord {
            client_id: client_id.to_string(),
            epoch: absence.epoch.0,
            due_at_ms: absence.due_at.0,
            grace_ms: absence.grace_ms,
            disconnected_at_ms: absence.disconnected_at_ms,
            reason: absence.reason.into(),
            node: absence.node.0,
            username: absence.peer.username().map(Into::into),
            peername: absence.peer.peername().into(),
            registered: absence.registered,
        })
    }

    /// Adds an absence from a snapshot.
    pub fn restore(&mut self, record: AbsenceRecord) {
        let absence = Absence {
            due_at: LogTime(record.due_at_ms),
            grace_ms: record.grace_ms,
            epoch: Epoch(record.epoch),
            disconnected_at_ms: record.disconnected_at_ms,
            reason: record.reason(),
            node: NodeId(record.node),
            peer: PeerInfo::new(record.username.as_deref(), &record.peername, ""),
            registered: record.registered,
        };
        self.insert(record.client_id.into(), absence);
    }

    pub fn check_invariants(&self) {
        assert_eq!(self.by_client.len(), self.by_due_time.len(), "absences by client and by due time");
        for ((due_at, client_id), ()) in self.by_due_time.iter() {
            assert_eq!(self.by_client.get(client_id).map(|absence| absence.due_at), Some(*due_at), "{client_id}");
        }
    }
}
