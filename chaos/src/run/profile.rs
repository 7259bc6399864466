//! Resolves a profile and the flags that override it into the clients, faults and load of one run.

use std::process::Command;
use std::time::{Duration, TryFromFloatSecsError};

use clap::{Args, ValueEnum, value_parser};

use crate::cluster::{DiskMode, ZONE_COUNT};
use crate::disk::SmallDisk;
use crate::durable::plan::StreamPlan;
use crate::run::RunArgs;
use crate::run::clients::ClientKind;
use crate::run::scenario::{Scenario, StreamLoad};
use crate::run::schedule::FaultKind;

/// The smallest cluster that survives the loss of a node.
const MIN_REDUNDANT_NODES: usize = 3;

/// A set of defaults for a run. All profiles are checked against all promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RunProfile {
    /// All kinds of clients and faults.
    Full,
    /// Many persistent sessions while nodes are killed: every acknowledged message must arrive, in order, and at QoS 2
    /// exactly once.
    Durable,
}

struct ProfileDefaults {
    minutes: f64,
    subscribers: u16,
    publishers: u16,
    topics: u16,
    rate: u32,
}

impl RunProfile {
    /// Returns the faults that are injected unless `--faults` is given.
    pub(super) fn faults(self) -> Vec<FaultKind> {
        match self {
            // The rolling restart already drains every node.
            Self::Full => {
                FaultKind::value_variants().iter().copied().filter(|fault| *fault != FaultKind::Drain).collect()
            }
            Self::Durable => vec![FaultKind::Kill],
        }
    }

    fn defaults(self) -> ProfileDefaults {
        match self {
            Self::Full => ProfileDefaults { minutes: 3.0, subscribers: 40, publishers: 4, topics: 4, rate: 100 },
            Self::Durable => ProfileDefaults { minutes: 0.75, subscribers: 200, publishers: 8, topics: 8, rate: 300 },
        }
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Streams between persistent sessions")]
pub struct StreamArguments {
    /// Subscribers, half of which are offline until the end [full: 40, durable: 200]
    #[arg(long, value_parser = value_parser!(u16).range(2..=10_000))]
    subscribers: Option<u16>,
    /// Publishers [full: 4, durable: 8]
    #[arg(long, value_parser = value_parser!(u16).range(1..=1_000))]
    publishers: Option<u16>,
    /// Topics of each publisher [full: 4, durable: 8]
    #[arg(long, value_parser = value_parser!(u16).range(1..=1_000))]
    topics: Option<u16>,
    /// Messages per second of all publishers together [full: 100, durable: 300]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: Option<u32>,
    /// The most messages that each publisher has in flight.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=1_000))]
    in_flight: u16,
}

/// A combination of flags that the `run` command does not support.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioError {
    #[error("invalid --minutes: {0}")]
    Minutes(#[from] TryFromFloatSecsError),
    #[error("invalid --slack: {0}")]
    Slack(TryFromFloatSecsError),
    #[error(
        "--power-cuts and --ignore-syncs cannot be combined with faults that make disks fail, or the clients fillers"
    )]
    PowerCutsWithFullDisks,
    #[error("fewer than {MIN_REDUNDANT_NODES} nodes need --profile durable, with only kills, pauses and drains")]
    TooFewNodes,
    #[error("the fault zone-loss needs 6 or 9 nodes")]
    UnevenZones,
}

impl Scenario {
    /// Resolves the profile and the flags.
    ///
    /// # Errors
    /// Fails if the flags contradict each other.
    pub fn new(arguments: &RunArgs) -> Result<Self, ScenarioError> {
        let defaults = arguments.profile.defaults();
        let duration = Duration::try_from_secs_f64(arguments.minutes.unwrap_or(defaults.minutes) * 60.0)?;
        let nodes = usize::from(arguments.options.nodes);
        let loses_power = arguments.power_cuts || arguments.ignore_syncs;
        let faults = select_faults(arguments, loses_power);
        let clients = select_clients(arguments, loses_power);
        let has_failing_disks = faults.iter().any(|fault| fault.needs_failing_disks());

        if faults.contains(&FaultKind::ZoneLoss) && !has_full_zones(nodes) {
            return Err(ScenarioError::UnevenZones);
        }
        if loses_power && (has_failing_disks || clients.contains(&ClientKind::Fillers)) {
            return Err(ScenarioError::PowerCutsWithFullDisks);
        }
        let works_without_peers =
            clients == [ClientKind::Streams] && faults.iter().all(|fault| fault.works_without_peers());
        if nodes < MIN_REDUNDANT_NODES && !works_without_peers {
            return Err(ScenarioError::TooFewNodes);
        }

        let disks = if arguments.ignore_syncs {
            DiskMode::NeverSync
        } else if arguments.power_cuts {
            DiskMode::LosePower
        } else if has_failing_disks {
            DiskMode::MayFail
        } else {
            DiskMode::Reliable
        };
        let streams = stream_load(&arguments.streams, &defaults, clients.contains(&ClientKind::Streams));
        // A tenth of the planned messages get through even if faults take half of the time. Other clients may starve
        // the streams, so the minimum only applies without them.
        let planned_messages = u64::from(streams.rate).saturating_mul(duration.as_secs());
        let min_acknowledged = if clients == [ClientKind::Streams] { planned_messages / 10 } else { 0 };
        let declares_shared_group = clients.contains(&ClientKind::Consumers);
        Ok(Self {
            duration,
            nodes,
            faults,
            clients,
            disks,
            load_divisor: arguments.load_divisor.into(),
            slack: Duration::try_from_secs_f64(arguments.slack).map_err(ScenarioError::Slack)?,
            max_stored_events: arguments.max_stored_events,
            is_simulated: false,
            streams,
            min_acknowledged,
            checks_presence: true,
            declares_shared_group,
        })
    }
}

fn select_faults(arguments: &RunArgs, loses_power: bool) -> Vec<FaultKind> {
    if !arguments.faults.is_empty() {
        return arguments.faults.clone();
    }
    let has_compiler = Command::new("cc").arg("--version").output().is_ok_and(|output| output.status.success());
    let mut faults = arguments.profile.faults();
    faults.retain(|fault| has_compiler || !fault.needs_compiler());
    faults.retain(|fault| !loses_power || !fault.needs_failing_disks());
    faults.retain(|fault| *fault != FaultKind::ZoneLoss || has_full_zones(arguments.options.nodes.into()));
    faults
}

/// Whether each zone has the same number of nodes, and more than one.
fn has_full_zones(nodes: usize) -> bool {
    nodes > ZONE_COUNT && nodes.is_multiple_of(ZONE_COUNT)
}

fn select_clients(arguments: &RunArgs, loses_power: bool) -> Vec<ClientKind> {
    if !arguments.clients.is_empty() {
        return arguments.clients.clone();
    }
    if arguments.profile == RunProfile::Durable || !arguments.ports.is_empty() {
        return vec![ClientKind::Streams];
    }
    let mut clients = ClientKind::value_variants().to_vec();
    clients.retain(|kind| !kind.needs_slow_access_control());
    if loses_power || !SmallDisk::is_supported() {
        println!("chaos: no client fills the disks: small disks need root, and do not support power cuts");
        clients.retain(|kind| *kind != ClientKind::Fillers);
    }
    clients
}

fn stream_load(arguments: &StreamArguments, defaults: &ProfileDefaults, enabled: bool) -> StreamLoad {
    let count = |flag: Option<u16>, default| if enabled { flag.unwrap_or(default) } else { 0 };
    let plan = StreamPlan {
        root: "queues".into(),
        publishers: count(arguments.publishers, defaults.publishers),
        topics: arguments.topics.unwrap_or(defaults.topics),
        subscribers: count(arguments.subscribers, defaults.subscribers).into(),
    };
    StreamLoad { plan, rate: arguments.rate.unwrap_or(defaults.rate), max_in_flight: arguments.in_flight }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::run::client_pool::ClientPool;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: RunArgs,
    }

    fn scenario(flags: &str) -> Result<Scenario, ScenarioError> {
        let cli = Cli::try_parse_from(["run"].into_iter().chain(flags.split_whitespace())).unwrap();
        Scenario::new(&cli.arguments)
    }

    #[test]
    fn durable_profile_kills_nodes_under_streams_alone() {
        let scenario = scenario("--profile durable").unwrap();
        assert_eq!(scenario.faults, [FaultKind::Kill]);
        assert_eq!(scenario.clients, [ClientKind::Streams]);
        assert_eq!(scenario.min_acknowledged, 300 * 45 / 10);
        assert!(ClientPool::connection_limit(&scenario) > 200 + 8, "all subscribers and publishers fit at once");
    }

    #[test]
    fn flags_override_the_profile() {
        let scenario = scenario("--profile durable --minutes 2 --faults drain --power-cuts --subscribers 10").unwrap();
        assert_eq!(scenario.duration, Duration::from_secs(120));
        assert_eq!(scenario.faults, [FaultKind::Drain]);
        assert_eq!(scenario.disks, DiskMode::LosePower);
        assert_eq!(scenario.streams.plan.subscribers, 10);
    }

    #[test]
    fn power_cuts_exclude_full_disks() {
        assert!(!scenario("--power-cuts").unwrap().faults.contains(&FaultKind::DiskFull));
        assert_eq!(scenario("--power-cuts --faults disk-full").unwrap_err(), ScenarioError::PowerCutsWithFullDisks);
    }

    #[test]
    fn single_node_needs_the_durable_profile_without_network_faults() {
        assert!(scenario("--profile durable --nodes 1").is_ok());
        assert_eq!(scenario("--nodes 1").unwrap_err(), ScenarioError::TooFewNodes);
        assert_eq!(scenario("--profile durable --nodes 2 --faults cut-pair").unwrap_err(), ScenarioError::TooFewNodes);
    }
}
