//! The kinds of simulated clients in a run, and how many of each are started.

use clap::ValueEnum;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::load::{
    LoadContext, absentee, appliance, barrier, collector, crowd, devices, filler, limited_group, limits, list, meter,
    one_shot, operator, presence_reader, probe, retained, rivals, shared, sleeper, takeover, wills,
};
use crate::shared_groups;

/// A kind of simulated client, as selected with `--clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClientKind {
    /// Connect, publish a little, and disconnect gracefully or abruptly.
    Devices,
    /// Take over their own client id.
    Takeovers,
    /// Subscribe on one node and receive a message from another.
    Barriers,
    /// Check for messages that were retained on another node.
    Retained,
    /// Have a will, and end their connections in every possible way.
    Wills,
    /// Retain `online` where their will retains `offline`, and reconnect immediately.
    Appliances,
    /// Retain readings, and move when a node does not respond.
    Meters,
    /// Write to one topic from two nodes at the same time.
    Rivals,
    /// Publish at QoS 0 and disconnect immediately.
    OneShots,
    /// Share a subscription that has no queue with a stuck member.
    Shared,
    /// Read the queues of shared groups while they are scaled, crash and hang.
    Consumers,
    /// Subscribe to thousands of retained messages at once.
    Collectors,
    /// Retain more than the disks hold. Needs root to mount small disks.
    Fillers,
    /// Stay offline for less or more than their session's or message's expiry.
    Sleepers,
    /// Change passwords, block rules and policies, and run the affected clients.
    Operators,
    /// Change a limit at every node.
    Limits,
    /// Open more connections than the limit allows.
    Crowd,
    /// Stay offline for less or more than their presence grace.
    Absentees,
    /// Compete for the connections of a presence group with a limit.
    LimitedGroup,
    /// Query presence on random nodes.
    PresenceReaders,
    /// Streams of messages between persistent sessions.
    Streams,
}

impl ClientKind {
    /// Whether these clients only make sense with a broker that keeps a presence history.
    pub fn needs_presence(self) -> bool {
        matches!(self, Self::Absentees | Self::LimitedGroup | Self::PresenceReaders)
    }

    /// Returns how many clients of this kind are started.
    fn count(self, nodes: usize) -> usize {
        match self {
            Self::Devices => 24,
            Self::Takeovers => 8,
            Self::Barriers | Self::Wills | Self::Appliances | Self::Sleepers => 6,
            Self::Retained => 3,
            Self::Meters | Self::Rivals | Self::Operators => 4,
            Self::OneShots | Self::Shared => 2,
            Self::Collectors | Self::Fillers => 1,
            Self::Limits => nodes,
            Self::Crowd => 50,
            Self::Absentees => 9,
            Self::LimitedGroup => 6,
            Self::PresenceReaders => 1,
            Self::Streams | Self::Consumers => 1,
        }
    }

    /// Returns how many connection slots one client needs. Clients that connect rarely use the headroom, and the crowd
    /// takes what is left.
    fn connections_per_client(self) -> usize {
        match self {
            Self::Devices | Self::Takeovers | Self::Appliances | Self::Meters => 1,
            Self::Collectors | Self::Fillers | Self::LimitedGroup => 1,
            Self::Shared => 3,
            Self::Consumers => shared_groups::AVERAGE_CONNECTIONS,
            Self::Barriers | Self::Retained | Self::Wills | Self::Rivals | Self::OneShots => 2,
            Self::Operators => operator::CLIENTS_PER_OPERATOR,
            Self::Sleepers | Self::Limits | Self::Crowd | Self::Absentees | Self::PresenceReaders => 0,
            // `ClientPool::connection_limit` counts these from the stream plan.
            Self::Streams => 0,
        }
    }
}

/// Returns how many connections these clients need, not counting the streams.
pub fn required_connections(kinds: &[ClientKind], nodes: usize) -> usize {
    kinds.iter().map(|kind| kind.count(nodes) * kind.connections_per_client()).sum()
}

/// Spawns the clients of these kinds, a health probe for each node, and a client that lists the sessions.
pub fn start(kinds: &[ClientKind], context: &LoadContext, rng: &mut SmallRng) -> JoinSet<()> {
    let mut workers = JoinSet::new();
    macro_rules! start {
        ($count:expr, $work:path) => {
            for number in 0..$count {
                workers.spawn($work(context.clone(), number, SmallRng::from_rng(rng)));
            }
        };
    }
    for kind in kinds {
        let count = kind.count(context.permanent_nodes);
        match kind {
            ClientKind::Devices => start!(count, devices::run),
            ClientKind::Takeovers => start!(count, takeover::run),
            ClientKind::Barriers => start!(count, barrier::run),
            ClientKind::Retained => start!(count, retained::run),
            ClientKind::Wills => start!(count, wills::run),
            ClientKind::Appliances => start!(count, appliance::run),
            ClientKind::Meters => start!(count, meter::run),
            ClientKind::Rivals => start!(count, rivals::run),
            ClientKind::OneShots => start!(count, one_shot::run),
            ClientKind::Shared => start!(count, shared::run),
            ClientKind::Collectors => start!(count, collector::run),
            ClientKind::Fillers => start!(count, filler::run),
            ClientKind::Sleepers => start!(count, sleeper::run),
            ClientKind::Operators => start!(count, operator::run),
            ClientKind::Crowd => start!(count, crowd::run),
            ClientKind::Absentees => start!(count, absentee::run),
            ClientKind::LimitedGroup => start!(count, limited_group::run),
            ClientKind::PresenceReaders => start!(count, presence_reader::run),
            // `DurableWorkload` and `SharedGroupWorkload` run these.
            ClientKind::Streams | ClientKind::Consumers => {}
            ClientKind::Limits => {
                start!(count, limits::run_writer);
                start!(count, limits::run_observer);
            }
        }
    }
    start!(context.permanent_nodes, probe::run);
    workers.spawn(list::run(context.clone(), SmallRng::from_rng(rng)));
    workers
}
