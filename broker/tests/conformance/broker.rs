//! The shared in-process cluster, and the [`Broker`] handle through which each case connects to it.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytestring::ByteString;
use reqwest::Method;
use rollcall::{Builder, ClusterHandle, NodeHandle};
use rollcall_proto::packet::{ConnAck, Connect, Packet, Version};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::ports;
use rollcall_testkit::profile::TestProfile;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::timeout;

pub const ALL_VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
/// The versions whose packets are validated strictly, unlike those of 3.1.
pub const STRICT_VERSIONS: [Version; 2] = [Version::V311, Version::V5];

/// A user that can authenticate with SCRAM-SHA-256.
pub const SCRAM_USER: &str = "conformance";
pub const SCRAM_PASSWORD: &str = "pencil";

/// A named conformance test.
#[derive(Clone)]
pub struct ConformanceCase {
    pub name: &'static str,
    pub run: fn(Broker) -> Pin<Box<dyn Future<Output = ()>>>,
}

/// Defines `cases()`, which returns the listed test functions of a module in order.
#[macro_export]
macro_rules! cases {
    ($($name:ident),+ $(,)?) => {
        pub fn cases() -> Vec<$crate::broker::ConformanceCase> {
            vec![$($crate::broker::ConformanceCase { name: stringify!($name), run: |broker| Box::pin($name(broker)) }),+]
        }
    };
}

/// One of the listeners that each node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerPreset {
    /// Default settings.
    Default,
    /// Maximum QoS 1, no retained messages, and a keep alive of at most one minute.
    Restricted,
    /// Packets of at most 1 KiB, and client ids of at most 23 digits and letters.
    SmallLimits,
}

const LISTENERS: [ListenerPreset; 3] =
    [ListenerPreset::Default, ListenerPreset::Restricted, ListenerPreset::SmallLimits];

const RESTRICTED_SETTINGS: [(&str, &str); 3] = [("max_qos", "1"), ("retain", "false"), ("keep_alive_max", "60s")];
const SMALL_LIMITS_SETTINGS: [(&str, &str); 3] =
    [("max_packet_size", "1KiB"), ("client_id_policy", "alphanumeric"), ("client_id_max_length", "23")];
/// The configured name of each of [`LISTENERS`].
const LISTENER_NAMES: [&str; LISTENERS.len()] = ["tcp", "narrow", "small"];
/// How long the nodes may take to start. It only catches hangs.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The addresses of each node, by listener.
type NodeAddresses = Arc<Vec<[SocketAddr; LISTENERS.len()]>>;

/// A cluster in this process that all cases share.
pub struct SharedCluster {
    _cluster: ClusterHandle,
    _data_dir: TempDir,
    addresses_by_tenant: Vec<NodeAddresses>,
}

impl SharedCluster {
    /// Each tenant gets listeners of its own.
    pub async fn start(count: u16, tenants: &'static [Option<&str>]) -> Self {
        let data_dir = tempfile::tempdir().expect("failed to create temp dir");
        let starting = node_builder(tenants)
            .start_cluster_with(count.into(), data_dir.path(), |_, node| with_reserved_ports(node, tenants.len()));
        let cluster =
            timeout(START_TIMEOUT, starting).await.expect("timed out starting nodes").expect("failed to start nodes");
        let api = ApiClient::new(cluster.nodes[0].http_address().port());
        let user = json!({ "password": SCRAM_PASSWORD, "scram": true });
        let response = api.request(Method::PUT, &format!("/api/v1/users/{SCRAM_USER}"), Some(&user)).await;
        assert!(response.expect("HTTP request failed").status().is_success());
        let addresses_of = |tenant_index| {
            let of_node = |node: &NodeHandle| {
                listener_names(tenant_index).map(|name| node.listener_address(&name).expect("listener not found"))
            };
            Arc::new(cluster.nodes.iter().map(of_node).collect())
        };
        let addresses_by_tenant = (0..tenants.len()).map(addresses_of).collect();
        Self { _cluster: cluster, _data_dir: data_dir, addresses_by_tenant }
    }

    /// Returns each tenant's handle for the case with this number.
    pub fn brokers(&self, case: usize) -> impl Iterator<Item = Broker> {
        self.addresses_by_tenant.iter().map(move |addresses| {
            let next_node = Arc::new(AtomicUsize::new(case));
            Broker { addresses: addresses.clone(), listener: ListenerPreset::Default, case, next_node }
        })
    }
}

fn listener_names(tenant_index: usize) -> [String; LISTENERS.len()] {
    LISTENER_NAMES.map(|name| if tenant_index == 0 { name.to_owned() } else { format!("{name}{tenant_index}") })
}

fn node_builder(tenants: &[Option<&str>]) -> Builder {
    let mut builder = rollcall::builder();
    // The connect timeout must not close a connection that the broker should have closed for its bytes.
    for setting in TestProfile::Functional.prepare(&["session.connect_timeout=10m"]) {
        let (key, value) = setting.split_once('=').expect("expected key=value");
        builder = builder.set(key, value);
    }
    for (index, tenant) in tenants.iter().enumerate() {
        for (name, settings) in
            listener_names(index).iter().zip([&[][..], &RESTRICTED_SETTINGS, &SMALL_LIMITS_SETTINGS])
        {
            for (key, value) in settings.iter().copied().chain(tenant.map(|tenant| ("tenant", tenant))) {
                builder = builder.set(&format!("listeners.{name}.{key}"), value);
            }
        }
    }
    builder
}

/// Binds all of a node's listeners to ports outside the ephemeral range, which the clients of the other cluster cannot
/// take.
fn with_reserved_ports(node: Builder, tenant_count: usize) -> Builder {
    let listeners: Vec<_> =
        (0..tenant_count).flat_map(listener_names).map(|name| format!("listeners.{name}.bind")).collect();
    let keys = listeners.iter().map(String::as_str).chain(["http.bind", "cluster.rpc_bind"]);
    keys.fold(node, |node, key| node.set(key, format!("127.0.0.1:{}", ports::reserve_consecutive(1))))
}

/// One case's handle to the cluster. Its client ids and topics contain the case's number, so that cases do not
/// interfere.
#[derive(Clone)]
pub struct Broker {
    addresses: NodeAddresses,
    listener: ListenerPreset,
    case: usize,
    next_node: Arc<AtomicUsize>,
}

impl Broker {
    /// Returns a handle to the same nodes that connects through another listener.
    pub fn with_listener(&self, listener: ListenerPreset) -> Self {
        Self { listener, ..self.clone() }
    }

    /// Returns the address for the next connection, cycling through the nodes.
    pub fn next_address(&self) -> SocketAddr {
        let node = self.next_node.fetch_add(1, Ordering::Relaxed) % self.addresses.len();
        self.addresses[node][self.listener as usize]
    }

    /// Returns an alphanumeric client id that is unique to this case.
    pub fn client_id(&self, name: &str) -> String {
        format!("c{}{name}", self.case)
    }

    /// Returns a topic that is unique to this case.
    pub fn topic(&self, rest: &str) -> ByteString {
        format!("t{}/{rest}", self.case).into()
    }

    /// Builds the CONNECT of a clean session.
    pub fn clean_session(&self, version: Version, name: &str) -> Connect {
        ClientOptions::new(version, self.client_id(name)).to_packet()
    }

    /// Builds the CONNECT of a persistent session, which resumes an existing one.
    pub fn persistent_session(&self, version: Version, name: &str) -> Connect {
        ClientOptions::new(version, self.client_id(name)).persistent().to_packet()
    }

    /// Builds the CONNECT of a clean MQTT 5.0 session.
    pub fn clean_v5(&self, name: &str) -> Connect {
        self.clean_session(Version::V5, name)
    }

    /// Opens a TCP connection without sending anything.
    pub async fn open_tcp(&self, version: Version) -> RawClient {
        RawClient::open_tcp(self.next_address(), version).await.expect("failed to connect")
    }

    /// Connects, and panics unless the connection is accepted.
    pub async fn connect(&self, connect: impl Into<Connect>) -> RawClient {
        RawClient::connect(self.next_address(), connect).await
    }

    /// Connects and returns the CONNACK, whether or not it accepts the connection.
    pub async fn try_connect(&self, connect: impl Into<Connect>) -> (RawClient, ConnAck) {
        RawClient::try_connect(self.next_address(), connect).await.expect("no CONNACK received")
    }

    /// Sends `bytes` on a new connection, waits for it to close, and returns the CONNACK if there was one.
    ///
    /// Panics if the CONNACK accepts the connection or any other packet arrives.
    pub async fn expect_refusal(&self, version: Version, bytes: &[u8]) -> Option<ConnAck> {
        let mut client = self.open_tcp(version).await;
        client.send_raw(bytes).await.expect("failed to send bytes");
        let connack = match client.receive(HANG_TIMEOUT).await {
            Received::Closed => return None,
            Received::Packet(Packet::ConnAck(connack)) => *connack,
            other => panic!("{other:?} instead of a refusal of {bytes:02X?}"),
        };
        assert!(connack.reason.is_error(), "accepted: {bytes:02X?}");
        match client.receive(HANG_TIMEOUT).await {
            Received::Closed => Some(connack),
            other => panic!("{other:?} after a refusal of {bytes:02X?}"),
        }
    }
}
