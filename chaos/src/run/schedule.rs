//! Which fault follows which, for how long and on whom: a function of the seed alone. When each one begins depends on how
//! soon the cluster has overcome the one before.

use std::collections::VecDeque;
use std::time::Duration;

use clap::ValueEnum;
use rand::Rng;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

/// Milliseconds between the healing of one fault and the next.
const QUIET_MS: std::ops::Range<u64> = 500..2_500;
/// Where a minority is more than one node, how often more than one is hurt at once.
const SEVERAL: f64 = 0.3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// SIGKILL, and a new start after a while.
    Kill,
    /// SIGKILL for all nodes at once.
    KillAll,
    /// SIGSTOP, for less than a node's lease.
    Pause,
    /// SIGSTOP until the node has been declared down.
    LongPause,
    /// No other node is reached from one, nor reaches it.
    Partition,
    /// The same, for the roster's leader.
    PartitionLeader,
    /// What one node sends to the others does not arrive, or what they send to it.
    OneWay,
    /// Two nodes do not reach each other.
    CutPair,
    /// The network around a node comes and goes several times a second.
    Flap,
    /// All that passes to and from a node takes longer.
    Slow,
    /// Packets between all nodes are lost, and sent again.
    Lossy,
    /// SIGTERM for node after node, each started again before the next.
    RollingRestart,
    /// All devices vanish at once, and come back at once.
    Storm,
    /// A node's writes fail for lack of space; then it is killed and started again. Needs a C compiler.
    DiskFull,
    /// A node's wall clock is set again and again, by seconds or by days, and the node is made the leader meanwhile. Needs a C
    /// compiler.
    ClockJump,
    /// A new node joins, serves for a while, and is removed again.
    Join,
    /// SIGKILL for a node whose disk is lost, and a new start with an empty one: it takes the place of what it was.
    Replace,
    /// SIGTERM, and a restart a while after the node has exited. Only injected when `--faults` names it.
    Drain,
    /// Each sync of one node takes up to two seconds longer. Needs a C compiler.
    SlowDisk,
    /// The syncs of one node hang. Needs a C compiler.
    HangingDisk,
    /// The syncs of one node fail with EIO. It has to exit by itself, and is started again. Needs a C compiler.
    SyncError,
    /// A node is killed, a bit flips in its log, a snapshot or its events, and it is started again.
    FlippedBit,
    /// The same, but its log loses its end.
    TruncatedLog,
    /// A node is killed, and started with the data that it had some seconds earlier.
    RolledBack,
    /// The round trip between all nodes takes 250 ms.
    Distance,
    /// SIGKILL for all nodes in one of three zones. Needs 6 or 9 nodes.
    ZoneLoss,
}

impl Fault {
    /// For the library that does it.
    pub fn needs_compiler(self) -> bool {
        self.needs_failing_disks() || self == Self::ClockJump
    }

    /// Whether the nodes need the library that makes their writes and syncs fail.
    pub fn needs_failing_disks(self) -> bool {
        matches!(self, Self::DiskFull | Self::SlowDisk | Self::HangingDisk | Self::SyncError)
    }

    /// Whether a minority of the nodes is sick or lost in a way that the clients of the others must hardly notice (P14).
    pub fn must_be_contained(self) -> bool {
        self.damages_files() || matches!(self, Self::SlowDisk | Self::HangingDisk | Self::SyncError | Self::ZoneLoss)
    }

    fn damages_files(self) -> bool {
        matches!(self, Self::FlippedBit | Self::TruncatedLog | Self::RolledBack)
    }

    /// Whether the nodes must reach each other through the relay that injects it.
    pub fn needs_relay(self) -> bool {
        matches!(
            self,
            Self::Partition
                | Self::PartitionLeader
                | Self::OneWay
                | Self::CutPair
                | Self::Flap
                | Self::Slow
                | Self::Lossy
                | Self::Distance
        )
    }

    /// Whether it can be injected into a cluster of fewer than three nodes.
    pub fn works_without_peers(self) -> bool {
        matches!(self, Self::Kill | Self::KillAll | Self::Pause | Self::LongPause | Self::Drain | Self::RollingRestart)
    }

    /// Whether every node can do all that it promises meanwhile: the clients are hurt, or nothing but a clock.
    pub fn spares_nodes(self) -> bool {
        matches!(self, Self::Storm | Self::ClockJump)
    }

    /// Whether what a client says to a node may be lost there, or may not get through to the others.
    pub fn silences_nodes(self) -> bool {
        !self.spares_nodes() && !matches!(self, Self::Slow | Self::Lossy | Self::Distance)
    }

    pub fn ends_processes(self) -> bool {
        match self {
            Self::Kill
            | Self::KillAll
            | Self::RollingRestart
            | Self::DiskFull
            | Self::Join
            | Self::Replace
            | Self::SyncError
            | Self::FlippedBit
            | Self::TruncatedLog
            | Self::RolledBack
            | Self::ZoneLoss
            | Self::Drain => true,
            Self::Pause
            | Self::LongPause
            | Self::Partition
            | Self::PartitionLeader
            | Self::OneWay
            | Self::CutPair
            | Self::Flap
            | Self::Slow
            | Self::Lossy
            | Self::Storm
            | Self::SlowDisk
            | Self::HangingDisk
            | Self::Distance
            | Self::ClockJump => false,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9",
            Self::KillAll => "kill -9 of all",
            Self::Pause => "SIGSTOP",
            Self::LongPause => "long SIGSTOP",
            Self::Partition => "partition",
            Self::PartitionLeader => "partition of the leader",
            Self::OneWay => "one-way partition",
            Self::CutPair => "cut of a pair",
            Self::Flap => "flapping link",
            Self::Slow => "latency",
            Self::Lossy => "loss",
            Self::RollingRestart => "rolling restart",
            Self::Storm => "reconnect storm",
            Self::DiskFull => "full disk",
            Self::ClockJump => "clock jump",
            Self::Join => "join and removal",
            Self::Replace => "loss of a disk",
            Self::Drain => "drain",
            Self::SlowDisk => "slow disk",
            Self::HangingDisk => "hanging disk",
            Self::SyncError => "failed sync",
            Self::FlippedBit => "flipped bit",
            Self::TruncatedLog => "truncated log",
            Self::RolledBack => "rolled-back disk",
            Self::Distance => "round trip of 250 ms",
            Self::ZoneLoss => "loss of a zone",
        }
    }

    /// Milliseconds that it lasts.
    fn lasts(self) -> std::ops::Range<u64> {
        match self {
            Self::Kill | Self::FlippedBit | Self::TruncatedLog | Self::SyncError => 200..4_000,
            Self::RolledBack => 1_000..5_000,
            Self::SlowDisk | Self::HangingDisk | Self::Distance | Self::ZoneLoss => 7_000..16_000,
            Self::Drain => 200..6_000,
            Self::KillAll => 100..2_000,
            Self::Pause => 300..5_000,
            Self::LongPause => LONG_PAUSE_MS..15_000,
            Self::Partition | Self::PartitionLeader => 1_000..14_000,
            Self::OneWay => 1_000..9_000,
            Self::CutPair => 2_000..14_000,
            Self::Flap | Self::Slow | Self::Lossy | Self::ClockJump => 3_000..8_000,
            Self::RollingRestart => 100..1_000,
            Self::Storm => 1_000..2_000,
            Self::DiskFull => 500..4_000,
            Self::Join => MEMBERSHIP_MS..15_000,
            // Its death may be known before it comes back, or it has to wait for that.
            Self::Replace => MEMBERSHIP_MS..14_000,
        }
    }
}

/// Longer than `cluster.node_timeout`.
const LONG_PAUSE_MS: u64 = 11_000;
/// Short runs have no time for moving replicas.
const MEMBERSHIP_MS: u64 = 6_000;

/// One fault to come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Planned {
    pub fault: Fault,
    /// How long the cluster is left alone before it.
    pub quiet: Duration,
    pub lasts: Duration,
    /// All nodes; it is done to the first `count` of them.
    pub order: Vec<usize>,
    pub count: usize,
    /// Which of two ways it is done in.
    pub turned: bool,
    /// Seconds by which a clock is wrong, one after the other.
    pub clocks: [i64; CLOCKS],
}

/// How often a clock is set during one fault.
const CLOCKS: usize = 3;
/// Powers of two: from two seconds to twelve days.
const CLOCK_SECONDS: std::ops::Range<f64> = 1.0..20.0;

/// Without an end.
pub struct Schedule {
    rng: SmallRng,
    kinds: Vec<Fault>,
    /// Every kind comes once before any comes again.
    deck: Vec<Fault>,
    nodes: usize,
    most: Duration,
    /// The times at which all nodes are still to be killed, in addition to the faults of `kinds`.
    kill_all_times: VecDeque<Duration>,
}

impl Schedule {
    /// No fault of these kinds lasts longer than `most`; those that have to are left out.
    pub fn new(seed: u64, kinds: &[Fault], nodes: usize, most: Duration) -> Self {
        let fits = |kind: &&Fault| Duration::from_millis(kind.lasts().start) <= most;
        let kinds = kinds.iter().filter(fits).copied().collect();
        Self {
            rng: SmallRng::seed_from_u64(seed),
            kinds,
            deck: Vec::new(),
            nodes,
            most,
            kill_all_times: VecDeque::new(),
        }
    }

    /// Adds `count` kills of all nodes, spread evenly over `run_time`.
    pub fn with_kills_of_all(mut self, count: u32, run_time: Duration) -> Self {
        self.kill_all_times = (1..=count).map(|number| run_time * number / count.saturating_add(1)).collect();
        self
    }

    /// Returns the next kill of all nodes if it is due `elapsed` after the start of the run.
    pub fn due_kill_of_all(&mut self, elapsed: Duration) -> Option<Planned> {
        self.kill_all_times.pop_front_if(|due| *due <= elapsed)?;
        Some(self.plan(Fault::KillAll))
    }

    pub fn kinds(&self) -> &[Fault] {
        &self.kinds
    }

    fn plan(&mut self, fault: Fault) -> Planned {
        let mut order: Vec<usize> = (0..self.nodes).collect();
        order.shuffle(&mut self.rng);
        let minority = self.nodes.saturating_sub(1) / 2;
        let several = minority > 1 && self.rng.random_bool(SEVERAL);
        let count = if several { self.rng.random_range(2..=minority) } else { 1 };
        let quiet = Duration::from_millis(self.rng.random_range(QUIET_MS));
        let lasts = Duration::from_millis(self.rng.random_range(fault.lasts())).min(self.most);
        let turned = self.rng.random_bool(0.5);
        let clocks = std::array::from_fn(|_| {
            let seconds = self.rng.random_range(CLOCK_SECONDS).exp2() as i64;
            if self.rng.random_bool(0.5) { seconds } else { -seconds }
        });
        Planned { fault, quiet, lasts, order, count, turned, clocks }
    }
}

impl Iterator for Schedule {
    type Item = Planned;

    fn next(&mut self) -> Option<Planned> {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
            self.deck.shuffle(&mut self.rng);
        }
        let fault = self.deck.pop()?;
        Some(self.plan(fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: Duration = Duration::from_secs(20);

    fn first(seed: u64, count: usize) -> Vec<Planned> {
        Schedule::new(seed, Fault::value_variants(), 5, MOST).take(count).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_faults_and_another_one_others() {
        assert_eq!(first(7, 50), first(7, 50));
        assert_ne!(first(7, 50), first(8, 50));
    }

    #[test]
    fn every_kind_comes_before_any_comes_again() {
        let kinds = Fault::value_variants();
        let planned = first(3, kinds.len());
        assert!(kinds.iter().all(|kind| planned.iter().any(|it| it.fault == *kind)));
    }

    #[test]
    fn kills_of_all_are_spread_over_the_run_and_none_is_skipped() {
        let at = Duration::from_secs;
        let mut schedule = Schedule::new(1, &[Fault::Kill], 3, MOST).with_kills_of_all(3, at(40));
        assert_eq!(schedule.due_kill_of_all(at(9)), None);
        let first = schedule.due_kill_of_all(at(10)).unwrap();
        assert_eq!((first.fault, first.order.len()), (Fault::KillAll, 3));
        assert_eq!(schedule.due_kill_of_all(at(19)), None);
        assert_eq!(std::iter::from_fn(|| schedule.due_kill_of_all(at(40))).count(), 2);
    }

    #[test]
    fn a_majority_is_never_hurt_and_nothing_lasts_too_long() {
        for it in first(11, 200) {
            assert!((1..=2).contains(&it.count) && it.order.len() == 5);
            assert!(it.lasts <= MOST);
        }
        let short = Schedule::new(1, Fault::value_variants(), 3, Duration::from_secs(5));
        let too_long = [Fault::LongPause, Fault::Join, Fault::Replace];
        assert!(too_long.iter().all(|kind| !short.kinds().contains(kind)));
        assert!(short.take(100).all(|it| it.lasts <= Duration::from_secs(5) && it.count == 1));
    }
}
