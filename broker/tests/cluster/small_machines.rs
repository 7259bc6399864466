//! A node spares flash storage, and nothing outside it blocks its work or its shutdown.

// It preloads a library.
#![cfg(target_os = "linux")]

use std::future::ready;
use std::process::{Child, Command};
use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::PROFILE;

/// A resolver that never returns. It creates the file `RESOLVER_MARKER` first.
const HANGING_RESOLVER: &str = r#"
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>
int getaddrinfo(const char *host, const char *port, const void *hints, void **result) {
    close(creat(getenv("RESOLVER_MARKER"), 0600));
    for (;;) pause();
}
"#;

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[apply(simulated!)]
async fn idle_node_does_not_keep_rewriting_its_clock_file() {
    let cluster = PROFILE.start(1).await;
    let path = cluster.nodes[0].spec.data_dir.join("clock");
    let read = || async { std::fs::read(&path).map_err(|error| error.to_string()) };
    let first = until("the file exists", HANG_TIMEOUT, read).await;
    // The node compares the file with its clocks every 10 s.
    tokio::time::sleep(Duration::from_secs(12)).await;
    assert_eq!(read().await, Ok(first));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_that_nobody_reads_stops_neither_messages_nor_the_shutdown() {
    let mut cluster = PROFILE.start(1).await;
    cluster.nodes[0].kill();
    let node = &cluster.nodes[0];
    let (_unread, log) = std::io::pipe().expect("failed to create pipe");
    let mut command = node.spec.command();
    let mut process = KilledOnDrop(command.env("RUST_LOG", "debug").stderr(log).spawn().expect("failed to start node"));
    until("the node is ready", HANG_TIMEOUT, || async { node.api().check_ready().await }).await;

    // At this level, each connection logs its long client id.
    let options = ClientOptions::v5("x".repeat(128));
    until("lines are dropped and counted", 4 * HANG_TIMEOUT, || async {
        for _ in 0..50 {
            RawClient::connect(node.mqtt(), &options).await.disconnect().await;
        }
        let dropped = node.api().metric("rollcall_log_lines_dropped_total").await;
        if dropped > 0.0 { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    let mut client = RawClient::connect(node.mqtt(), &options).await;
    client.subscribe("reading", QoS::AtLeastOnce).await;
    client.publish("reading", b"1", QoS::AtLeastOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "1");

    kill_process(Pid::from_child(&process.0), Signal::TERM).expect("failed to signal node");
    let exit_status = || ready(process.0.try_wait().expect("failed to wait for node").ok_or("it is running"));
    assert!(until("the node has exited", HANG_TIMEOUT, exit_status).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_dns_lookup_does_not_delay_the_shutdown() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let [source, library, marker] = ["resolver.c", "resolver.so", "marker"].map(|name| dir.path().join(name));
    std::fs::write(&source, HANGING_RESOLVER).expect("failed to write source");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
    assert!(compiled.expect("failed to run cc").success());
    let env = [("LD_PRELOAD", &library), ("RESOLVER_MARKER", &marker)];
    let env = env.map(|(name, path)| (name.to_owned(), path.display().to_string()));
    let mut cluster = PROFILE.start_customized(1, &[], |spec| spec.env.extend(env.clone())).await;
    let node = &mut cluster.nodes[0];
    let sink = json!({ "type": "webhook", "url": "http://localhost:9/" });
    node.api().request(Method::PUT, "/api/v1/sinks/hook", Some(&sink)).await.expect("failed to create sink");
    RawClient::connect(node.mqtt(), &ClientOptions::v5("device")).await.disconnect().await;
    until("the lookup has begun", HANG_TIMEOUT, || async { marker.metadata().map_err(|error| error.to_string()) })
        .await;
    node.terminate();
    assert!(node.wait_for_exit(HANG_TIMEOUT).await.success());
}
