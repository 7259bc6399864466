//! The kinds of clients that work in a run, and how many there are of each.

use clap::ValueEnum;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::load::{
    LoadContext, appliance, barrier, collector, crowd, devices, filler, limits, list, meter, one_shot, operator, probe,
    retained, rivals, shared, sleeper, takeover, wills,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClientKind {
    /// Connect, say a little and leave in every way.
    Devices,
    /// Take over from themselves.
    Takeovers,
    /// Subscribe on one node and are published to from another.
    Barriers,
    /// Look for what was retained on another node.
    Retained,
    /// End in every way, with a will.
    Wills,
    /// Say `online` where their will says `offline`, and are back at once.
    Appliances,
    /// Retain readings, and move when a node does not answer.
    Meters,
    /// Write to one topic from two nodes at the same time.
    Rivals,
    /// Say all they have at QoS 0, and go.
    OneShots,
    /// Share their jobs with one that is stuck.
    Shared,
    /// Subscribe to thousands of retained messages at once.
    Collectors,
    /// Retain more than the disks hold. Needs root, for disks that are small.
    Fillers,
    /// Are away for about as long as their session lives.
    Sleepers,
    /// Change who may be here, and the clients that this concerns.
    Operators,
    /// Change a limit at every node.
    Limits,
    /// More than the limit leaves room for.
    Crowd,
    /// Streams of messages between persistent sessions.
    Streams,
}

impl ClientKind {
    /// How many there are; for operators of limits each node has its own.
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
            Self::Streams => 1,
        }
    }

    /// How many connections each has at once. Who is seldom there finds room, and the crowd takes what is left.
    fn connections(self) -> usize {
        match self {
            Self::Devices | Self::Takeovers | Self::Appliances | Self::Meters => 1,
            Self::Collectors | Self::Fillers => 1,
            Self::Shared => 3,
            Self::Barriers | Self::Retained | Self::Wills | Self::Rivals | Self::OneShots => 2,
            Self::Operators => operator::CLIENTS_PER_OPERATOR,
            Self::Sleepers | Self::Limits | Self::Crowd => 0,
            // They are counted by `StreamLoad`.
            Self::Streams => 0,
        }
    }
}

/// Returns how many connections these clients need, not counting the streams.
pub fn connections(kinds: &[ClientKind], nodes: usize) -> usize {
    kinds.iter().map(|kind| kind.count(nodes) * kind.connections()).sum()
}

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
            // They are a crew of their own.
            ClientKind::Streams => {}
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
