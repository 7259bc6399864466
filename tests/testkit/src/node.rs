//! A node process as tests use it: every failure panics, and so fails the test.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::process::ExitStatus;
use std::time::Duration;

use rollcall_harness::node::{NodeError, NodeProcess, Signal};
pub use rollcall_harness::node::{NodeSpec, find_panic};

use crate::http::ApiClient;
use crate::wait::until;

/// How long to wait for a node to become ready. It only catches hangs, so it is far longer than any start, rejoin or
/// election on an overloaded machine.
pub const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A node that is running, paused or dead. Dropping it kills the process.
///
/// If the node has panicked, the test fails when the process exits, is killed or is dropped. The spec and the log are
/// available through [`NodeProcess`].
#[derive(Debug)]
pub struct TestNode {
    process: NodeProcess,
    paused: bool,
}

impl TestNode {
    pub fn start(spec: NodeSpec) -> Self {
        let mut node = Self { process: NodeProcess::new(spec), paused: false };
        node.spawn();
        node
    }

    /// Restarts the process on its data directory.
    #[track_caller]
    pub fn spawn(&mut self) {
        or_panic(self.process.spawn());
    }

    /// Waits until the node reports that it is ready. Fails immediately if the process exits.
    pub async fn wait_until_ready(&mut self) {
        let api = self.api().without_response_checks();
        until(&format!("{} is ready", self.spec.name), READY_TIMEOUT, || {
            or_panic(self.process.ensure_running());
            api.check_ready()
        })
        .await;
    }

    pub fn mqtt(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.spec.mqtt_port))
    }

    /// Returns the name that this node has in lifecycle events.
    pub fn event_name(&self) -> String {
        self.mqtt().to_string()
    }

    pub fn api(&self) -> ApiClient {
        let api = ApiClient::new(self.spec.http_port);
        // Another program may be an earlier version, which has another OpenAPI document.
        if self.spec.program.is_some() { api.without_response_checks() } else { api }
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    #[track_caller]
    pub fn pid(&self) -> u32 {
        self.process.pid().expect("the node is not a running process")
    }

    /// Sends SIGKILL and waits until the process is gone.
    #[track_caller]
    pub fn kill(&mut self) {
        or_panic(self.process.kill());
        self.paused = false;
    }

    /// Sends SIGSTOP. The process keeps its sockets open.
    #[track_caller]
    pub fn pause(&mut self) {
        or_panic(self.process.signal(Signal::STOP));
        self.paused = true;
    }

    /// Sends SIGCONT.
    #[track_caller]
    pub fn resume(&mut self) {
        or_panic(self.process.signal(Signal::CONT));
        self.paused = false;
    }

    /// Sends SIGTERM, which starts a drain.
    #[track_caller]
    pub fn terminate(&self) {
        or_panic(self.process.signal(Signal::TERM));
    }

    /// Sends SIGHUP, which reloads the configuration.
    #[track_caller]
    pub fn send_sighup(&self) {
        or_panic(self.process.signal(Signal::HUP));
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> ExitStatus {
        or_panic(self.process.wait_for_exit(timeout).await)
    }

    /// Panics with the end of the log if the process has exited unexpectedly.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        if self.is_running() {
            or_panic(self.process.ensure_running());
        }
    }
}

impl Deref for TestNode {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for TestNode {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

/// Returns the value, or panics with the error. Unlike `unwrap`, it prints the error's log excerpt with its line
/// breaks.
#[track_caller]
fn or_panic<T>(result: Result<T, NodeError>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}
