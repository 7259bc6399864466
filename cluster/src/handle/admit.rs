//! Decides whether a message may be stored: it gets a permit, waits for a cause to pass, or is refused by a limit.
//!
//! Every message takes the same steps in [`Cluster::admit`]. [`MessageOrigin::rules`] has all that depends on its sender.

use rollcall_proto::message::Message;
use rollcall_schema::ids::GroupId;
use rollcall_schema::shard::{Overflow, ShardTargets};
use rollcall_state::delayed::DELAYED_SHARD;

use super::Cluster;
use crate::admission::{NotAdmitted, ReachedLimit, WaitCause};
use crate::shard::tenant_storage::{RetainedRoom, StoragePriority};
use crate::shard::{InFlightPermit, PublishSource, SpillAllowance};

/// Who sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageOrigin {
    /// An MQTT 5 client, the HTTP API or a sink.
    Publisher,
    /// A client of MQTT 3, which has no error codes for publishes, or any client if `disk.low_space_action` is `hold`.
    WaitingPublisher,
    /// A receipt or a dead letter, whose message has been acknowledged.
    Derived,
    /// An acknowledged message of a shared subscription goes to another member.
    Redelivery,
    /// A delayed message is due. It has counted towards its tenant's queues while it waited.
    DelayQueue,
}

/// Which limits apply to the messages of one [`MessageOrigin`].
struct OriginRules {
    /// Otherwise an almost full disk refuses them.
    waits_for_disk: bool,
    /// How they count towards the queues of their tenant, if at all.
    in_tenant_queues: Option<StoragePriority>,
}

impl MessageOrigin {
    fn rules(self) -> OriginRules {
        use StoragePriority::{Accepted, Refusable};
        match self {
            Self::Publisher => OriginRules { waits_for_disk: false, in_tenant_queues: Some(Refusable) },
            Self::WaitingPublisher => OriginRules { waits_for_disk: true, in_tenant_queues: Some(Refusable) },
            Self::Derived => OriginRules { waits_for_disk: false, in_tenant_queues: Some(Accepted) },
            Self::Redelivery => OriginRules { waits_for_disk: true, in_tenant_queues: Some(Accepted) },
            Self::DelayQueue => OriginRules { waits_for_disk: true, in_tenant_queues: None },
        }
    }

    pub fn source(self) -> PublishSource {
        if self == Self::DelayQueue { PublishSource::DelayQueue } else { PublishSource::Client }
    }
}

/// Where a message is to be stored.
#[derive(Clone, Copy)]
pub enum StorageTarget<'a> {
    /// A QoS 2 message of a persistent session is first stored only in the `publisher_shard`.
    Inboxes {
        inboxes: &'a [ShardTargets],
        publisher_shard: Option<GroupId>,
    },
    /// Once a message is retained it can no longer be refused, so the copies that its tenant will queue are checked now.
    /// With `is_urgent`, it does not wait behind the messages of other publishers.
    Retained {
        count_copies: &'a dyn Fn() -> u64,
        is_urgent: bool,
    },
    Delayed,
}

/// The room for one message. Keep it until the message is submitted, so that other publishers cannot count on the same.
#[derive(Default)]
pub struct StoragePermit {
    in_flight: Option<InFlightPermit>,
    pub(crate) retained: RetainedRoom,
}

impl StoragePermit {
    /// Returns whether the disks have room for the message now. An urgent message or a deletion passes without.
    pub fn has_disk_room(&self) -> bool {
        self.in_flight.is_some()
    }
}

impl Cluster {
    /// Admits a message to its shards, and charges it to its tenant. `spill` is what its publisher has added so far.
    ///
    /// # Errors
    /// If it must wait or be refused.
    pub fn admit(
        &self,
        message: &Message,
        origin: MessageOrigin,
        target: StorageTarget<'_>,
        spill: &mut SpillAllowance,
    ) -> Result<StoragePermit, NotAdmitted> {
        // A node that was paused or partitioned must not overwrite what the client has since published elsewhere. Once it
        // has a lease again, it knows whether it still owns the session.
        if !self.leases().may_route() {
            return Err(WaitCause::Lease.into());
        }
        let rules = origin.rules();
        let in_flight = match self.admit_to_shards(message, target, spill) {
            Err(WaitCause::Disk(_)) if !rules.waits_for_disk => return Err(ReachedLimit::Disk.into()),
            admitted => admitted?,
        };
        let mut permit = StoragePermit { in_flight, ..StoragePermit::default() };
        let storage = &self.tenants().storage;
        match target {
            StorageTarget::Inboxes { inboxes, publisher_shard } => {
                if publisher_shard.is_some() {
                    self.reserve_group_queues(message, inboxes)?;
                }
                if let Some(priority) = rules.in_tenant_queues {
                    let is_retained_already = message.retained_index != 0;
                    let priority = if is_retained_already { StoragePriority::Accepted } else { priority };
                    storage.reserve_queued(message, inboxes, priority)?;
                }
            }
            StorageTarget::Retained { count_copies, .. } => {
                if rules.in_tenant_queues.is_some() {
                    storage.check_queued(message, count_copies)?;
                }
                permit.retained = storage.reserve_retained(message, StoragePriority::Refusable)?;
            }
            StorageTarget::Delayed => {
                storage.reserve_copies(message, |_| 1, StoragePriority::Refusable, [DELAYED_SHARD])?
            }
        }
        Ok(permit)
    }

    /// Checks the queues, the memory and the disks of the shards that would store a message.
    fn admit_to_shards(
        &self,
        message: &Message,
        target: StorageTarget<'_>,
        spill: &mut SpillAllowance,
    ) -> Result<Option<InFlightPermit>, WaitCause> {
        let (first_shard, inboxes, needs_disk) = match target {
            StorageTarget::Inboxes { inboxes, publisher_shard } => (publisher_shard, inboxes, !inboxes.is_empty()),
            StorageTarget::Retained { .. } => {
                (Some(self.shard_of(&message.topic)), &[][..], !message.payload.is_empty())
            }
            StorageTarget::Delayed => (Some(DELAYED_SHARD), &[][..], true),
        };
        let is_urgent = matches!(target, StorageTarget::Retained { is_urgent: true, .. });
        let shards = self.shards();
        // The handoff from the first shard cannot be refused later, so its copies must fit too.
        let others = inboxes.iter().map(ShardTargets::shard).filter(|shard| Some(*shard) != first_shard);
        let all = first_shard.into_iter().chain(others);
        if needs_disk && let Some(low) = all.clone().find(|shard| shards.is_low_on_disk(*shard)) {
            return Err(WaitCause::Disk(low));
        }
        let mut submitted_to = all.clone().filter(|shard| first_shard.is_none_or(|first| first == *shard));
        if !is_urgent && let Some(full) = submitted_to.find(|shard| !shards.has_capacity(*shard)) {
            return Err(WaitCause::Shard(full));
        }
        if !needs_disk {
            return Ok(None);
        }
        if !is_urgent && let Some(spilling) = shards.spill_to_wait_for(all.clone(), spill, message.content_len()) {
            return Err(WaitCause::Spill(spilling));
        }
        match shards.admit_message(all, message.content_len()) {
            Err(WaitCause::InFlight { .. }) if is_urgent => Ok(None),
            admitted => admitted.map(Some),
        }
    }

    /// Reserves room in the queues that reject publishes, for a message that is acknowledged before it reaches them.
    fn reserve_group_queues(&self, message: &Message, inboxes: &[ShardTargets]) -> Result<(), NotAdmitted> {
        for (shard, target) in inboxes.iter().flat_map(|all| all.targets.iter().map(|target| (all.shard(), target))) {
            if let Some(limits) = target.group_limits.filter(|limits| limits.overflow() == Overflow::Reject) {
                let bytes = (message.topic.len() + message.payload.len()) as u64;
                let tenant = self.tenant_of(&message.topic).unwrap_or_default();
                self.shared_queues().reserve_queue_room(shard, &target.client_id, tenant, limits, bytes)?;
            }
        }
        Ok(())
    }

    /// Waits until a message should be offered again.
    pub async fn wait_for(&self, cause: WaitCause) {
        match cause {
            WaitCause::Lease => self.leases().wait_for_route_lease().await,
            WaitCause::Link { link, may_be_dropped } => link.wait_for_capacity(may_be_dropped).await,
            WaitCause::Shard(shard) => self.shards().wait_for_capacity(shard).await,
            WaitCause::Spill(shard) => self.shards().wait_for_spill(shard).await,
            WaitCause::InFlight { max_bytes } => self.shards().wait_for_in_flight_messages(max_bytes).await,
            WaitCause::Disk(shard) => self.shards().wait_for_disk_space(shard).await,
            WaitCause::UnknownBacklog { shard, inbox_id, tenant } => {
                Box::pin(self.shared_queues().estimate_backlog(shard, inbox_id, tenant)).await
            }
            WaitCause::UnknownTenantStorage(topic) => Box::pin(self.tenants().storage.refresh(&topic)).await,
            WaitCause::Yield => tokio::task::yield_now().await,
        }
    }
}
