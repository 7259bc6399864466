//! Lets a simulator take the place of the nodes' processes.

use std::io;
use std::process::ExitStatus;
use std::sync::OnceLock;

use crate::node::{NodeSpec, Signal};

static PROCESSES: OnceLock<&'static dyn SimulatedProcesses> = OnceLock::new();

/// Runs nodes inside the test's process. Each writes its log to the file of its spec.
pub trait SimulatedProcesses: Sync {
    fn spawn(&self, spec: &NodeSpec) -> io::Result<()>;
    /// Sends a signal. SIGKILL and SIGSTOP have taken effect when this returns.
    fn signal(&self, spec: &NodeSpec, signal: Signal) -> io::Result<()>;
    /// Returns `None` while the node runs.
    fn exit_status(&self, spec: &NodeSpec) -> Option<ExitStatus>;
}

/// Makes all nodes of this process simulated ones.
pub fn install(processes: &'static dyn SimulatedProcesses) {
    PROCESSES.get_or_init(|| processes);
}

pub fn is_simulated() -> bool {
    processes().is_some()
}

pub(crate) fn processes() -> Option<&'static dyn SimulatedProcesses> {
    PROCESSES.get().copied()
}
