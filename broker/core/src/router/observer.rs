//! What the cluster tells this node's connections.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytestring::ByteString;
use rollcall_cluster::Observer;
use rollcall_cluster::forward::Parcel;
use rollcall_proto::message::Message;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::node::ActivitySample;
use rollcall_proto::schema::roster::Release;
use rollcall_state::roster::{Entered, Lost, Roster};
use tokio::sync::oneshot;

use super::{Batch, Router, shared};
use crate::router::drain::send_away;
use crate::router::mailbox::End;

impl Observer for Router {
    fn lost(&self, lost: &Lost) {
        if let Some(mailbox) = self.connections.get(&lost.owner.connection) {
            let reason = DisconnectReason::from(lost.reason);
            mailbox.end(End { reason, server_reference: None, released: true });
        }
    }

    fn take_over(&self, connection: u64) -> Option<oneshot::Receiver<Release>> {
        self.connections.get(&connection).map(|mailbox| mailbox.take_over())
    }

    fn fenced(&self) {
        for mailbox in self.mailboxes() {
            let reason = DisconnectReason::ServerInternalError;
            mailbox.end(End { reason, server_reference: None, released: false });
        }
    }

    fn activity(&self, after: u64, step: u64) -> Vec<ActivitySample> {
        self.history.after(after, step)
    }

    /// Only one such request is handled at a time. A second one was made before the first could show any effect.
    fn send_away(&self, destinations: Vec<(String, u64)>) {
        let Some(me) = self.me.upgrade() else { return };
        if self.sending_away.swap(true, Ordering::AcqRel) {
            return;
        }
        let count: u64 = destinations.iter().map(|(_, count)| count).sum();
        let mut mailboxes = self.mailboxes();
        mailboxes.truncate(count as usize);
        tracing::info!(connections = mailboxes.len(), "sending clients to nodes that have fewer");
        let addresses = destinations
            .into_iter()
            .flat_map(|(address, count)| std::iter::repeat_n(ByteString::from(address), count as usize));
        tokio::spawn(async move {
            send_away(&mailboxes, addresses, me.drain.load().rate).await;
            me.sending_away.store(false, Ordering::Release);
        });
    }

    fn replaced(&self, roster: &Roster) {
        let Some(cluster) = self.cluster.get() else { return };
        let me = cluster.me();
        let held: std::collections::HashSet<u64> =
            roster.owners().filter(|owner| owner.node == me).map(|owner| owner.connection).collect();
        for entry in self.connections.iter().filter(|entry| !held.contains(entry.key())) {
            let reason = DisconnectReason::TakenOver;
            entry.value().end(End { reason, server_reference: None, released: true });
        }
        self.directory.everything_changed();
    }

    fn forwarded(&self, parcels: Vec<Parcel>) {
        let Some(cluster) = self.cluster.get() else { return };
        let mut batch = Batch::default();
        for Parcel { message, addressed, addressees } in parcels {
            if !addressed {
                self.deliver_here(cluster, &mut batch, &message);
            }
            for addressee in addressees {
                // What was published before comes first.
                self.flush(&mut batch);
                let connection = addressee.connection;
                let delivery = shared::delivery(message.clone(), addressee);
                match self.connections.get(&connection) {
                    Some(mailbox) => self.put(mailbox.value(), delivery),
                    None => self.pass_on(vec![delivery]),
                }
            }
        }
        self.flush(&mut batch);
    }

    fn is_busy(&self, connection: u64) -> bool {
        self.connections.get(&connection).is_some_and(|mailbox| mailbox.is_busy())
    }

    fn registered(&self, entered: &Entered) {
        self.directory.entered(entered);
    }

    fn will(&self, message: Arc<Message>) {
        let Some(cluster) = self.cluster.get() else { return };
        let mut batch = Batch::default();
        self.deliver_here(cluster, &mut batch, &message);
        self.flush(&mut batch);
        for group in &self.matched(cluster, &message.topic).groups {
            if let Some((mailbox, delivery)) = group.of_will(&message) {
                self.put(&mailbox, delivery);
            }
        }
    }
}
