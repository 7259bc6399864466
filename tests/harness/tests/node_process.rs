//! Checks that a node's panic fails whoever started the node.
//!
//! When started with `serve`, this executable acts as the node, so the panics come from the real Rust runtime.

use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Duration;

use libtest_mimic::{Arguments, Trial};
use rollcall_harness::node::{NodeError, NodePorts, NodeProcess, NodeSpec, Signal};
use rollcall_harness::ports::PortBlock;
use rollcall_harness::wait::until;
use tempfile::TempDir;

const BEHAVIOR_VARIABLE: &str = "FAKE_NODE_BEHAVIOR";
const PANIC_MESSAGE: &str = "injected failure";
const STARTED_MESSAGE: &str = "fake node started";
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

macro_rules! trials {
    ($($test:ident),+ $(,)?) => {
        vec![$(Trial::test(stringify!($test), || {
            block_on($test());
            Ok(())
        })),+]
    };
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("serve") {
        block_on(fake_node());
        return ExitCode::SUCCESS;
    }
    // Keeps the expected panics out of the output. libtest-mimic still reports the message of a failed test.
    std::panic::set_hook(Box::new(|_| {}));
    let trials = trials![
        healthy_node_can_be_restarted_and_dropped,
        panic_in_thread_or_task_fails_a_passing_test,
        panic_in_restarted_node_fails_the_next_kill,
        panic_is_reported_when_the_node_exits,
        panic_is_found_after_the_log_was_removed,
        panics_of_two_nodes_do_not_abort_the_process,
        unexpected_exit_is_an_error,
    ];
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn block_on(future: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future);
}

async fn fake_node() {
    match std::env::var(BEHAVIOR_VARIABLE).expect("a behavior").as_str() {
        "healthy" => {}
        "exit" => return,
        "panic-in-thread" => assert!(std::thread::spawn(|| panic!("{PANIC_MESSAGE}")).join().is_err()),
        "panic-in-task" => assert!(tokio::spawn(async { panic!("{PANIC_MESSAGE}") }).await.is_err()),
        other => unreachable!("unknown behavior {other}"),
    }
    println!("{STARTED_MESSAGE}");
    std::future::pending().await
}

/// The directory and the ports of one test's fake nodes.
struct Fixture {
    dir: TempDir,
    ports: PortBlock,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("a temporary directory"), ports: PortBlock::reserve() }
    }

    fn node(&mut self, index: usize) -> NodeProcess {
        let mut spec = NodeSpec::new(self.dir.path(), index, NodePorts::allocate(&mut self.ports, 1)[0]);
        spec.program = Some(std::env::current_exe().expect("the running program has a path"));
        NodeProcess::new(spec)
    }
}

fn spawn(node: &mut NodeProcess, behavior: &str) {
    node.spec.env = vec![(BEHAVIOR_VARIABLE.into(), behavior.into()), ("RUST_BACKTRACE".into(), "0".into())];
    node.spawn().expect("the node starts");
}

/// Spawns the node and waits until it has acted out `behavior`.
async fn start(node: &mut NodeProcess, behavior: &str) {
    let earlier_starts = node.log_lines(STARTED_MESSAGE).len();
    spawn(node, behavior);
    until("the node has started", HANG_TIMEOUT, || async {
        if node.log_lines(STARTED_MESSAGE).len() > earlier_starts { Ok(()) } else { Err(node.log_tail(10)) }
    })
    .await;
}

fn assert_drop_panics<T>(value: T) {
    let payload = catch_unwind(AssertUnwindSafe(|| drop(value))).expect_err("dropping must panic");
    let message = payload.downcast_ref::<String>().expect("a panic message");
    assert!(message.starts_with("node-0 panicked") && message.contains(PANIC_MESSAGE), "{message}");
}

async fn healthy_node_can_be_restarted_and_dropped() {
    let mut fixture = Fixture::new();
    let mut node = fixture.node(0);
    start(&mut node, "healthy").await;
    node.kill().expect("it has not panicked");
    assert_eq!(node.pid(), None);
    start(&mut node, "healthy").await;
    node.ensure_running().expect("it is running");
}

async fn panic_in_thread_or_task_fails_a_passing_test() {
    for behavior in ["panic-in-thread", "panic-in-task"] {
        let mut fixture = Fixture::new();
        let mut node = fixture.node(0);
        start(&mut node, behavior).await;
        node.ensure_running().expect("the process survives the panic");
        assert_drop_panics(node);
    }
}

async fn panic_in_restarted_node_fails_the_next_kill() {
    let mut fixture = Fixture::new();
    let mut node = fixture.node(0);
    start(&mut node, "healthy").await;
    node.kill().expect("it has not panicked");
    start(&mut node, "panic-in-task").await;
    assert!(matches!(node.kill(), Err(NodeError::Panicked { .. })));
}

async fn panic_is_reported_when_the_node_exits() {
    let mut fixture = Fixture::new();
    let mut node = fixture.node(0);
    start(&mut node, "panic-in-task").await;
    node.signal(Signal::TERM).expect("it is running");
    assert!(matches!(node.wait_for_exit(HANG_TIMEOUT).await, Err(NodeError::Panicked { .. })));
}

async fn panic_is_found_after_the_log_was_removed() {
    let mut fixture = Fixture::new();
    let mut node = fixture.node(0);
    start(&mut node, "panic-in-thread").await;
    drop(fixture);
    assert_drop_panics(node);
}

async fn panics_of_two_nodes_do_not_abort_the_process() {
    let mut fixture = Fixture::new();
    let mut nodes = vec![fixture.node(0), fixture.node(1)];
    for node in &mut nodes {
        start(node, "panic-in-task").await;
    }
    assert_drop_panics(nodes);
}

async fn unexpected_exit_is_an_error() {
    let mut fixture = Fixture::new();
    let mut node = fixture.node(0);
    spawn(&mut node, "exit");
    let error =
        until("the node has exited", HANG_TIMEOUT, || ready(node.ensure_running().err().ok_or("it runs"))).await;
    assert!(matches!(error, NodeError::UnexpectedExit { .. }));
}
