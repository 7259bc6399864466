//! Runs one test in two forms: small and tolerant of a busy machine, or at full size with deadlines.
//!
//! Each test target defines a constant `PROFILE`. The `timing` target compiles some modules of `cluster` and `browser` a second
//! time with [`TestProfile::Timing`].

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rollcall_harness::node::NO_SYSTEM_CERTIFICATES;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::HANG_TIMEOUT;
use crate::cluster::TestCluster;
use crate::fleet::DeviceTestCluster;
use crate::node::NodeSpec;
use crate::simulation::is_simulated;

/// Settings for real processes, under which a slow machine causes no refusals and few elections. A test's own settings override them.
const TOLERANT_SETTINGS: &[&str] = &[
    "cluster.heartbeat_interval=200ms",
    "cluster.election_timeout=600ms",
    "cluster.claim_timeout=20s",
    "cluster.rpc_timeout=3s",
];

/// The soft limit of open files that a test process needs: enough for the sockets of all tests that run at the same
/// time, and below the maximum of macOS.
const MIN_OPEN_FILES: u64 = 10_000;

/// Settings for tests on real processes that wait until a node is declared down. They are shorter than the defaults, but a busy machine does not
/// exceed them.
pub const SHORT_LEASES: [&str; 2] = ["cluster.lease=4s", "cluster.node_timeout=5s"];

/// A setting for tests in which messages pass between shards, or shards move to a new node. Three nodes have one by default.
pub const EIGHT_SHARDS: &str = "cluster.shards=8";

/// Whether a test checks only behaviour, or speed too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestProfile {
    /// Checks behaviour only. Many tests run at the same time, and timeouts only catch hangs.
    Functional,
    /// Also checks speed. One test runs at a time, and nodes have their default settings.
    Timing,
}

impl TestProfile {
    /// Selects the size of a load.
    pub const fn size<T: Copy>(self, functional: T, timing: T) -> T {
        match self {
            Self::Functional => functional,
            Self::Timing => timing,
        }
    }

    /// Returns how long to wait for something that is promised within `promised`. Functional tests on real processes
    /// add [`HANG_TIMEOUT`] for a busy machine.
    pub fn deadline(self, promised: Duration) -> Duration {
        if is_simulated() { promised } else { self.size(promised.saturating_add(HANG_TIMEOUT), promised) }
    }

    /// Returns how long to wait until a change of users, policies or certificates has disconnected a client: the second
    /// that is promised, or five on real processes.
    pub fn revocation_deadline(self) -> Duration {
        Duration::from_secs(if is_simulated() { 1 } else { 5 })
    }

    /// [`TestCluster::start`] with this profile's settings.
    pub async fn start(self, count: u16) -> TestCluster {
        self.start_with(count, &[]).await
    }

    /// [`TestCluster::start_with`] with this profile's settings.
    pub async fn start_with(self, count: u16, settings: &[&str]) -> TestCluster {
        self.start_customized(count, settings, |_| {}).await
    }

    /// [`TestCluster::start_customized`] with this profile's settings.
    pub async fn start_customized(
        self,
        count: u16,
        settings: &[&str],
        customize: impl Fn(&mut NodeSpec),
    ) -> TestCluster {
        TestCluster::start_customized(count, &self.prepare(settings), |spec| {
            customize(spec);
            ignore_system_certificates(spec);
        })
        .await
    }

    /// [`DeviceTestCluster::start`] with this profile's settings.
    pub async fn start_fleet(self) -> DeviceTestCluster {
        DeviceTestCluster::start_customized(&self.prepare(&[]), ignore_system_certificates).await
    }

    /// Prepares this process for a cluster, and returns this profile's settings followed by `settings`.
    pub fn prepare<'a>(self, settings: &[&'a str]) -> Vec<&'a str> {
        raise_open_file_limit();
        match self {
            Self::Functional if is_simulated() => settings.to_vec(),
            Self::Functional => [TOLERANT_SETTINGS, settings].concat(),
            Self::Timing => {
                wait_for_exclusive_use();
                settings.to_vec()
            }
        }
    }
}

/// Hides the system's certificate authorities from a real process. A simulation does that for all its nodes.
fn ignore_system_certificates(spec: &mut NodeSpec) {
    if !is_simulated() {
        spec.env.extend(NO_SYSTEM_CERTIFICATES.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}

/// Blocks until no other test of this process runs a cluster. libtest gives each test a thread, whose end releases the lock.
fn wait_for_exclusive_use() {
    static EXCLUSIVE_USE_LOCK: Mutex<()> = Mutex::new(());
    thread_local! {
        static EXCLUSIVE_USE_GUARD: MutexGuard<'static, ()> = EXCLUSIVE_USE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    }
    EXCLUSIVE_USE_GUARD.with(|_| ());
}

/// Raises the soft limit of open files to [`MIN_OPEN_FILES`]. The usual limits, 256 or 1,024, are too low for a process
/// that runs many tests.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(MIN_OPEN_FILES, |maximum| maximum.min(MIN_OPEN_FILES));
    if limit.current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit })
            .expect("failed to raise the limit of open files");
    }
}
