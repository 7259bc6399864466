//! The workloads of the comparison, and the metrics that are reported for each.

/// One invocation of `rollcall bench`, with the metrics to report.
pub struct Workload {
    pub name: &'static str,
    /// The arguments of `rollcall bench`.
    pub bench_args: &'static str,
    pub uses_tls: bool,
    /// Whether it is a smaller form of another workload, which runs only if NATS or RabbitMQ takes part.
    pub is_scaled_down: bool,
    pub metrics: &'static [WorkloadMetric],
}

/// A row of a workload in the comparison table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkloadMetric {
    /// The broker's CPU time per delivered message, client or subscription, in microseconds.
    Cpu,
    /// The broker's memory per client, in bytes.
    Memory,
    /// The broker's CPU usage while all clients are idle, in percent of one core.
    Idle,
    /// A field of the load generator's report, and its label in the table.
    Reported(&'static str, &'static str),
}

use WorkloadMetric::{Cpu, Idle, Memory, Reported};

pub const P50: WorkloadMetric = Reported("p50_ms", "p50, ms");
pub const P99: WorkloadMetric = Reported("p99_ms", "p99, ms");
const RATE: WorkloadMetric = Reported("per_second", "a second");
pub const RECEIVE_RATE: WorkloadMetric = Reported("received_per_second", "a second");
const QUEUE_RATE: WorkloadMetric = Reported("queued_per_second", "queued a second");

const FLEET_METRICS: &[WorkloadMetric] = &[P50, P99, Cpu];
const STORED_METRICS: &[WorkloadMetric] = &[P50, P99, Reported("puback_p50_ms", "PUBACK p50, ms"), Cpu];
const SUITE_METRICS: &[WorkloadMetric] = &[Cpu, RECEIVE_RATE, P50, P99];
const FLOOD_METRICS: &[WorkloadMetric] = &[Cpu, RECEIVE_RATE];

/// Returns all workloads in the order of the table.
pub fn all_workloads() -> impl Iterator<Item = &'static Workload> {
    [FLEET, OPEN_MQTT_BENCHMARK_SUITE, CONNECTS, FLOODS, OFFLINE_QUEUES].into_iter().flatten()
}

/// Many devices that each send rarely. The large `fleet` workloads send 4,000 messages of 256 bytes a second at QoS 1, and
/// every publisher sends once in the warm-up.
const FLEET: &[Workload] = &[
    tcp_workload(
        "10,000 publishers, 5 shared subscribers",
        "fleet --shape shared --publishers 10000 --subscribers 5 --rate 0.4 --warm-up 2500ms --time 3s",
        FLEET_METRICS,
    ),
    tcp_workload("4,000 pairs", "fleet --shape pairs --publishers 4000 --time 3s", FLEET_METRICS),
    tcp_workload(
        "4,000 publishers of retained states",
        "fleet --shape broadcast --publishers 4000 --retain --time 3s",
        FLEET_METRICS,
    ),
    tcp_workload(
        "4,000 pairs, persistent subscribers",
        "fleet --shape pairs --publishers 4000 --persistent --time 3s",
        STORED_METRICS,
    ),
    tcp_workload(
        "500 pairs, persistent subscribers",
        "fleet --shape pairs --publishers 500 --persistent --time 3s",
        STORED_METRICS,
    ),
    // Over MQTT, NATS and RabbitMQ create a JetStream consumer or a quorum queue per subscriber, and need more than two
    // cores for 4,000 messages a second. NATS sends its PUBACK without waiting for the stream.
    Workload {
        is_scaled_down: true,
        ..tcp_workload(
            "100 pairs, persistent subscribers",
            "fleet --shape pairs --publishers 100 --rate 5 --persistent --concurrency 1 --time 3s",
            SUITE_METRICS,
        )
    },
    tcp_workload("A sensor wakes up, one at a time", "visit --sensors 500", FLEET_METRICS),
    tcp_workload("One of 2,000 pipelined SUBSCRIBE packets", "subscribe --packets 2000 --clients 2", &[Cpu, RATE]),
    tcp_workload(
        "Flood over 100 topics, QoS 0, 256 B",
        "publish --shape pairs --clients 50 --qos 0 --size 256 --rate 0 --topics 100 --time 2s",
        FLOOD_METRICS,
    ),
    tcp_workload(
        "Flood over 300,000 topics, QoS 0, 256 B",
        "publish --shape pairs --clients 50 --qos 0 --size 256 --rate 0 --topics 300000 --time 2s",
        FLOOD_METRICS,
    ),
];

/// The enterprise set of the Open MQTT Benchmark Suite (<https://github.com/emqx/mqttbs>), scaled down to two cores
/// that the broker shares with the load generator, and to 14,000 connections. Beyond half of its 28,232 ephemeral
/// ports, Linux spends much longer on finding a free one.
///
/// They differ from the suite in running for seconds instead of 30 minutes, in payloads of 20 bytes instead of 16, in
/// a keep alive of 65,535 seconds instead of 300, and in using MQTT 3.1.1 for the shared subscription too.
const OPEN_MQTT_BENCHMARK_SUITE: &[Workload] = &[
    // singlenode-conn-tcp-1M-5K: the same rate, with 1.4 % of the clients.
    tcp_workload(
        "mqttbs connection: 14,000 clients",
        "connect --clients 14000 --rate 5000 --stay 1h",
        &[Cpu, RATE, P99, Memory],
    ),
    // singlenode-fanout-5-1000-5-250K: the same clients, with 8 % of the rate. One filter matches the five topics.
    tcp_workload(
        "mqttbs fan-out: 5 to 1,000",
        "fleet --shape broadcast --publishers 5 --subscribers 1000 --rate 4 --size 20 --time 2s",
        SUITE_METRICS,
    ),
    // singlenode-p2p-50K-50K-50K-50K: 14 % of the clients, each with the same rate.
    tcp_workload(
        "mqttbs point-to-point: 7,000 pairs",
        "fleet --shape pairs --publishers 7000 --size 20 --time 2s",
        SUITE_METRICS,
    ),
    // singlenode-sharedsub-50K-500-50K-50K: 20 % of the clients, each with the same rate.
    tcp_workload(
        "mqttbs fan-in: 10,000 to 100 shared",
        "fleet --shape shared --publishers 10000 --subscribers 100 --size 20 --time 2s",
        SUITE_METRICS,
    ),
];

const CONNECTS: &[Workload] = &[
    tcp_workload(
        "10,000 clients connect",
        "connect --clients 10000 --concurrency 1000 --stay 1h",
        &[RATE, P99, Cpu, Memory, Idle],
    ),
    Workload {
        uses_tls: true,
        ..tcp_workload(
            "10,000 clients connect by TLS",
            "connect --clients 10000 --concurrency 100 --stay 1h",
            &[RATE, P99, Cpu, Memory],
        )
    },
    tcp_workload(
        "5,000 clients are taken over at once",
        "takeover --clients 5000",
        &[Reported("all_older_closed_s", "seconds"), Cpu],
    ),
];

/// A few clients that publish as fast as the messages arrive.
const FLOODS: &[Workload] = &[
    tcp_workload(
        "50 pairs, QoS 1, 256 B",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 0 --time 2s",
        FLOOD_METRICS,
    ),
    tcp_workload(
        "10 to 1, QoS 0, 64 B",
        "publish --shape fan-in --clients 10 --qos 0 --rate 0 --time 2s",
        FLOOD_METRICS,
    ),
    tcp_workload(
        "10 to 1, QoS 1, 64 B",
        "publish --shape fan-in --clients 10 --qos 1 --rate 0 --time 2s",
        FLOOD_METRICS,
    ),
    tcp_workload(
        "1 to 500, QoS 0, 64 B",
        "publish --shape fan-out --clients 500 --qos 0 --rate 0 --time 4s",
        FLOOD_METRICS,
    ),
];

const OFFLINE_QUEUES: &[Workload] = &[
    tcp_workload(
        "100,000 messages for 20 absent sessions, QoS 1",
        "queue --sessions 20 --messages 5000 --inflight 100",
        &[QUEUE_RATE, Reported("taken_per_second", "delivered a second"), Cpu],
    ),
    tcp_workload(
        "50,000 messages for one absent session, QoS 1",
        "queue --sessions 1 --messages 50000 --inflight 1000",
        &[QUEUE_RATE, Cpu],
    ),
    tcp_workload(
        "500 messages one by one for an absent session, QoS 1",
        "queue --sessions 1 --messages 500 --inflight 1",
        &[QUEUE_RATE],
    ),
];

pub const fn tcp_workload(
    name: &'static str,
    bench_args: &'static str,
    metrics: &'static [WorkloadMetric],
) -> Workload {
    Workload { name, bench_args, uses_tls: false, is_scaled_down: false, metrics }
}

impl WorkloadMetric {
    pub fn unit(self) -> &'static str {
        match self {
            Cpu => "CPU µs each",
            Memory => "bytes each",
            Idle => "idle afterwards, % of a core",
            Reported(_, unit) => unit,
        }
    }
}
