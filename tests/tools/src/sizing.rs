//! Measures the memory of 15,000 devices, and checks the sizing guide against it: its allowances must cover what was measured,
//! and its worked examples must follow from them.
//!
//! `cargo xtask budget/memory` runs it. With `UPDATE=1` it rewrites the guide's examples.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt as _, stream};
use rollcall_proto::codec;
use rollcall_proto::packet::{Packet, PacketId, QoS, Subscribe, SubscribeOptions, Version};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::bench::raise_open_file_limit;
use rollcall_testkit::binary::{read_source, workspace_root};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint::resident_memory_bytes;
use rollcall_testkit::profile::TestProfile;
use rollcall_testkit::{doc_section, ports, tunnel};
use rustls::version::TLS13;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::bench::report::format_value;

const GUIDE: &str = "docs/guides/capacity.md";
const DEVICE_COUNT: u32 = 15_000;
/// These connect before the measurement, so that it does not count the program's code and first buffers.
const WARM_UP_DEVICE_COUNT: u32 = 1_000;
const CONCURRENT_CONNECTS: usize = 100;
/// The time in which a node returns the memory that it has needed only for connecting.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// An allowance may be this many times what was measured. A larger one would have users buy memory for nothing.
const MAX_ALLOWANCE_FACTOR: f64 = 2.5;

/// The rows of the guide's table of allowances begin with these words.
const ALLOWANCE_ROWS: [&str; 3] = ["| Each session", "| Each connection without TLS", "| Each connection with TLS"];
/// What a node needs without any device, including full caches.
const BASE_MB: f64 = 540.0;
/// A node tries to keep a third of its memory free.
const HEADROOM_FACTOR: f64 = 1.5;
const EXAMPLE_FLEETS: [f64; 2] = [10_000.0, 1_000_000.0];

/// Memory in KB for each session of the cluster, and for each connection of a node without and with TLS.
type DeviceMemory = [f64; 3];

#[tokio::main(flavor = "current_thread")]
pub async fn run() -> ExitCode {
    raise_open_file_limit();
    let guide = read_source(Path::new(GUIDE));
    let allowances = ALLOWANCE_ROWS.map(|row| read_allowance_kb(&guide, row));
    let mut is_right = true;
    for ((row, allowance), measured) in ALLOWANCE_ROWS.iter().zip(allowances).zip(measure().await) {
        println!("{row}: measured {measured:.2} KB, and the guide allows {allowance} KB");
        is_right &= (measured..=measured * MAX_ALLOWANCE_FACTOR).contains(&allowance);
    }
    let examples = render_examples(allowances);
    if std::env::var_os("UPDATE").is_some() {
        doc_section::rewrite(&workspace_root().join(GUIDE), "memory", &examples);
    } else if !guide.contains(&examples) {
        println!("the examples in {GUIDE} are stale, and should be:\n{examples}");
        is_right = false;
    }
    if is_right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn read_allowance_kb(guide: &str, row: &str) -> f64 {
    let line = guide.lines().find(|line| line.starts_with(row));
    let number = line.and_then(|line| line.strip_suffix(" KB |")?.rsplit(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("{GUIDE} has no row `{row} … KB |`"))
}

/// Extrapolates the allowances to fleets with TLS on three nodes, of which one is down.
fn render_examples([session_kb, _, tls_kb]: DeviceMemory) -> String {
    let sessions_mb = |devices: f64| devices * session_kb / 1e3;
    let connections_mb = |devices: f64| devices / 2.0 * tls_kb / 1e3;
    let with_headroom_mb = |devices: f64| (sessions_mb(devices) + connections_mb(devices)) * HEADROOM_FACTOR;
    let row = |label: String, megabytes: &dyn Fn(f64) -> f64| {
        let cells = EXAMPLE_FLEETS.map(|devices| format_value(megabytes(devices)).replace(".0", ""));
        format!("| {label} | {} MB |\n", cells.join(" MB | "))
    };
    [
        format!("| Step | {} devices |\n|---|--:|--:|\n", EXAMPLE_FLEETS.map(format_value).join(" devices | ")),
        row(format!("1. Sessions: all devices × {session_kb} KB"), &sessions_mb),
        row(format!("2. Connections: half of the devices × {tls_kb} KB"), &connections_mb),
        row(format!("3. The sum of both × {HEADROOM_FACTOR}"), &with_headroom_mb),
        row(format!("4. Plus {BASE_MB} MB: **the limit of each node**"), &|devices| {
            with_headroom_mb(devices) + BASE_MB
        }),
    ]
    .concat()
}

/// Connects half of the devices to one node without TLS, and half to another with TLS. The third node only holds their sessions.
async fn measure() -> DeviceMemory {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let identity = authority.issue("node");
    let tls_address = SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(1)));
    let starting = TestProfile::Functional.start_customized(3, &[], |spec| {
        if spec.name == "node-1" {
            spec.settings.push("listeners.tls.type=tls".into());
            spec.settings.push(format!("listeners.tls.bind={tls_address}"));
            spec.settings.push(format!("listeners.tls.tls.cert={}", identity.cert.display()));
            spec.settings.push(format!("listeners.tls.tls.key={}", identity.key.display()));
        }
    });
    let cluster = starting.await;
    let tls_config = authority.client_config(&TLS13, None);
    let connect_pair = async |number: u32| {
        let plain = TcpStream::connect(cluster.nodes[0].mqtt()).await.expect("failed to connect");
        let encrypted = tunnel::connect_tls(tls_address, tls_config.clone()).await.expect("failed to connect");
        tokio::join!(log_in(plain, 2 * number), log_in(encrypted, 2 * number + 1))
    };
    let connect_pairs =
        |numbers| stream::iter(numbers).map(&connect_pair).buffer_unordered(CONCURRENT_CONNECTS).collect::<Vec<_>>();

    let _warm_up_devices = connect_pairs(0..WARM_UP_DEVICE_COUNT / 2).await;
    let before = settled_memory_kb(&cluster).await;
    let _devices = connect_pairs(WARM_UP_DEVICE_COUNT / 2..(WARM_UP_DEVICE_COUNT + DEVICE_COUNT) / 2).await;
    let after = settled_memory_kb(&cluster).await;
    let [plain_kb, tls_kb, sessions_kb] = [0, 1, 2].map(|node| after[node] - before[node]);
    let device_count = f64::from(DEVICE_COUNT);
    let per_connection = |node_kb: f64| (node_kb - sessions_kb) / (device_count / 2.0);
    [sessions_kb / device_count, per_connection(plain_kb), per_connection(tls_kb)]
}

async fn settled_memory_kb(cluster: &TestCluster) -> [f64; 3] {
    sleep(SETTLE_TIME).await;
    [0, 1, 2].map(|node| resident_memory_bytes(cluster.nodes[node].pid()) as f64 / 1e3)
}

/// Opens a persistent session with a subscription of its own, and one that all devices have.
async fn log_in<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, number: u32) -> S {
    const CONNACK_AND_SUBACK: [u8; 10] = [0x20, 2, 0, 0, 0x90, 4, 0, 1, 1, 1];
    let client_id = format!("meter-{number:08}");
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    let filters = vec![(format!("commands/{client_id}").into(), options), ("commands/all".into(), options)];
    let connect = ClientOptions::v311(client_id).persistent().keep_alive(0).to_packet();
    let packet_id = PacketId::new(1).expect("1 is a valid packet id");
    let subscribe = Subscribe { packet_id, filters, properties: Default::default() };
    let mut bytes = BytesMut::new();
    for packet in [Packet::Connect(Box::new(connect)), Packet::Subscribe(Box::new(subscribe))] {
        codec::encode(&packet, Version::V311, &mut bytes).expect("failed to encode");
    }
    stream.write_all(&bytes).await.expect("failed to send");
    // A TLS stream may keep the bytes in its buffer, and reading does not send them.
    stream.flush().await.expect("failed to send");
    let mut response = [0; CONNACK_AND_SUBACK.len()];
    timeout(HANG_TIMEOUT, stream.read_exact(&mut response)).await.expect("no response").expect("failed to read");
    assert_eq!(response, CONNACK_AND_SUBACK);
    stream
}
