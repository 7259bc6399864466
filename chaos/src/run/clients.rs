//! The kinds of simulated clients in a run, and how many of each are started.

use clap::ValueEnum;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::load::tenants;
use crate::load::{
    LoadContext, absentee, appliance, barrier, bystander, collector, commands, crowd, delayed, devices, filler,
    firmware, held, impatient, limited_group, limits, list, meter, one_shot, operator, presence_reader, probe,
    retained, rivals, rule, shared, sleeper, state_rule, takeover, wills,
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
    /// A file sink for the lifecycle events.
    EventSink,
    /// Subscribe, publish and disconnect without waiting for any answer.
    Firmware,
    /// Give up a CONNECT whose authentication is slow, and try again.
    Impatient,
    /// Acknowledge, ping and close while a publish is held back.
    Held,
    /// Publish readings, of which a sink republishes those that match its condition.
    Rules,
    /// Send and cancel commands with receipts, to devices that accept, refuse and miss them.
    Commands,
    /// Stay connected to one node, and measure how long live and stored messages take.
    Bystanders,
    /// Use the same client ids and topics in two tenants, while a stranger tries to get in.
    Tenants,
    /// Publish delayed messages, some of them retained, to persistent sessions.
    Delayed,
}

impl ClientKind {
    /// Whether these clients rely on the slow authenticator and authorizer, which only the simulator has.
    pub fn needs_slow_access_control(self) -> bool {
        matches!(self, Self::Impatient | Self::Held)
    }

    /// Returns the promise whose checker must compare something if these clients run.
    pub fn required_promise(self) -> Option<&'static str> {
        match self {
            Self::Barriers | Self::Retained | Self::OneShots => Some("P3"),
            Self::Streams => Some("P4"),
            Self::Wills => Some("P7"),
            Self::Operators => Some("P10"),
            Self::Appliances | Self::Meters | Self::Rivals => Some("P11"),
            Self::Sleepers => Some("P12"),
            Self::Fillers => Some("P13"),
            Self::Absentees | Self::LimitedGroup | Self::PresenceReaders => Some("P15"),
            Self::Consumers => Some("P16"),
            Self::Firmware => Some("P17"),
            Self::Commands => Some("P18"),
            Self::Tenants => Some("P19"),
            Self::Delayed => Some("P20"),
            // Every run checks the promises of these, or one fault can excuse all their rounds.
            Self::Devices | Self::Takeovers | Self::Crowd | Self::EventSink | Self::Rules => None,
            Self::Shared | Self::Collectors | Self::Limits | Self::Impatient | Self::Held | Self::Bystanders => None,
        }
    }

    /// Returns how many clients of this kind are started.
    fn count(self, nodes: usize, load_divisor: usize) -> usize {
        let full_count: usize = match self {
            Self::Devices => 24,
            Self::Takeovers => 8,
            // Each node needs a publisher.
            Self::Barriers => return nodes.max(6_usize.div_ceil(load_divisor)),
            Self::Wills | Self::Appliances => 6,
            // They are offline most of the time, and cost little.
            Self::Sleepers => return 6,
            Self::Retained => 3,
            Self::Meters | Self::Rivals | Self::Operators => 4,
            Self::OneShots | Self::Shared | Self::Firmware => 2,
            Self::Collectors | Self::Fillers | Self::Tenants => 1,
            Self::Limits | Self::Rules | Self::Bystanders => return nodes,
            Self::Crowd => 50,
            Self::Commands => return 2,
            Self::Delayed => return delayed::PUBLISHER_COUNT,
            Self::Absentees | Self::Impatient | Self::Held => 9,
            // Fewer would not reach the limit of their group.
            Self::LimitedGroup => return 6,
            Self::PresenceReaders => 1,
            Self::Streams | Self::Consumers | Self::EventSink => 1,
        };
        full_count.div_ceil(load_divisor)
    }

    /// Returns how many connection slots one client needs. Clients that connect rarely use the headroom, and the crowd
    /// takes what is left.
    fn connections_per_client(self) -> usize {
        match self {
            Self::Devices | Self::Takeovers | Self::Appliances | Self::Meters => 1,
            Self::Collectors | Self::Fillers | Self::LimitedGroup | Self::Firmware => 1,
            Self::Impatient => 1,
            Self::Held | Self::Rules | Self::Bystanders => 2,
            Self::Shared | Self::Delayed => 3,
            Self::Commands => 4,
            Self::Tenants => 5,
            Self::Consumers => shared_groups::AVERAGE_CONNECTIONS,
            Self::Barriers | Self::Retained | Self::Wills | Self::Rivals | Self::OneShots => 2,
            Self::Operators => operator::CLIENTS_PER_OPERATOR,
            Self::Sleepers | Self::Limits | Self::Crowd | Self::Absentees | Self::PresenceReaders => 0,
            // `ClientPool::connection_limit` counts these from the stream plan.
            Self::Streams => 0,
            Self::EventSink => 0,
        }
    }
}

/// Returns how many connections these clients need, not counting the streams.
pub fn required_connections(kinds: &[ClientKind], nodes: usize, load_divisor: usize) -> usize {
    kinds.iter().map(|kind| kind.count(nodes, load_divisor) * kind.connections_per_client()).sum()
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
        let count = kind.count(context.permanent_nodes, context.load_divisor);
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
            ClientKind::Firmware => start!(count, firmware::run),
            ClientKind::Impatient => start!(count, impatient::run),
            ClientKind::Held => start!(count, held::run),
            ClientKind::Rules => {
                start!(count, rule::run);
                start!(count, state_rule::run);
            }
            ClientKind::Commands => {
                start!(count, commands::run_device);
                start!(count, commands::run_backend);
            }
            ClientKind::Bystanders => {
                start!(count, bystander::run_writer);
                start!(count, bystander::run_listener);
            }
            ClientKind::Tenants => {
                start!(2 * tenants::TENANTS.len(), tenants::run_twin);
                start!(count, tenants::run_stranger);
            }
            ClientKind::Delayed => start!(count, delayed::run_publisher),
            ClientKind::Shared => start!(count, shared::run),
            ClientKind::Collectors => start!(count, collector::run),
            ClientKind::Fillers => start!(count, filler::run),
            ClientKind::Sleepers => start!(count, sleeper::run),
            ClientKind::Operators => start!(count, operator::run),
            ClientKind::Crowd => start!(count, crowd::run),
            ClientKind::Absentees => start!(count, absentee::run),
            ClientKind::LimitedGroup => start!(count, limited_group::run),
            ClientKind::PresenceReaders => start!(count, presence_reader::run),
            // `ClientPool` starts these.
            ClientKind::Streams | ClientKind::Consumers | ClientKind::EventSink => {}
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
