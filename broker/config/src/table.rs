//! All configuration keys. What is not in this table does not exist: defaults, checks, suggestions, the printed
//! configuration and the reference in `docs/configuration.md` all come from here.

mod access;
mod bridges;
mod cluster;
mod devices;
mod http;
mod listeners;
mod sinks;
mod stored;
mod system;

pub use super::key::{KeySpec, ReloadBehavior};
use super::key::{bytes, count, key, live, ms, seed};
use super::units::{HOUR, KIB, MIB, MINUTE, SECOND};
use super::value_type::ValueType;

/// With one second more, a session would never expire [MQTT 5.0 §3.1.2.11.2].
const SESSION_LONGEST: u64 = (u32::MAX as u64 - 1) * SECOND;

/// All sections with their descriptions, in the order of the reference.
pub const SECTIONS: [(&str, &str); 26] = [
    ("node", "This node."),
    ("http", "The HTTP interface for operators: health, metrics, REST."),
    ("http.tls", "If both files are set, the interface is only served over TLS (1.2 and 1.3)."),
    (
        "http.oidc",
        "People can sign in to the live page with OpenID Connect, for example with Keycloak, Entra ID, Google, Dex or \
         Authentik. It is active if `issuer` is set. Register the client there with the redirect URI \
         `HTTP.URL/api/v1/signin/callback`, where `HTTP.URL` is the value of `http.url`.",
    ),
    (
        "listeners.NAME",
        "One section for each MQTT listener. If you configure none, there is one with the name `tcp`; otherwise there \
         are only those that you configure. A name consists of the characters `a-z 0-9 _ -`.",
    ),
    (
        "listeners.NAME.tls",
        "For listeners of the types `tls` and `wss`: TLS 1.2 and 1.3. All clients get the same certificate, whatever \
         host name they ask for.",
    ),
    ("cluster", "The nodes of the cluster, and how they work together."),
    (
        "cluster.tls",
        "TLS 1.3 between nodes. One private authority issues a certificate to each node, and each node checks the \
         certificate of the other. Set all three files or none. Without TLS, nodes only talk to each other on \
         loopback, unless `cluster.plaintext` is set.",
    ),
    ("session", "What each MQTT session may do, and how much it may hold."),
    (
        "limits",
        "Limits for the whole cluster. The values here are only used when the cluster is formed. After that, the \
         limits are part of the replicated state, and you change them with `PUT /api/v1/limits`.",
    ),
    (
        "access",
        "Who may connect, and what they may do. Users, policies, block rules and certificates are in the cluster's \
         registry: `/api/v1`.",
    ),
    ("access.jwt", "Authentication with JSON Web Tokens. It is active if `secret`, `public_key` or `jwks` is set."),
    (
        "access.sas",
        "Authentication with shared access signatures: `SharedAccessSignature sr=…/CLIENT&sig=…&se=…` as the \
         password. The key of a client is the HMAC-SHA256 of its client id with the key that is set here, as for the \
         enrollment groups of Azure's device provisioning service. So the keys of clients are not stored anywhere.",
    ),
    (
        "access.http",
        "Authentication by your own server. It gets a `POST` with `{\"client_id\", \"username\", \"password\", \
         \"address\"}` and answers with `{\"result\": \"allow\" | \"deny\" | \"ignore\"}`. The answer may also \
         contain `username`, `attributes`, `policies` and `expires_at`.",
    ),
    ("inbox", "Messages that wait for a session."),
    ("retained", "Retained messages: at most one for each topic."),
    ("disk", "What a node does before its disk is full."),
    ("events", "The log of lifecycle events."),
    (
        "sinks",
        "How events and messages are sent to other systems. The sinks themselves are in the cluster's registry: \
         `/api/v1/sinks`.",
    ),
    (
        "system_topics",
        "The topics below `$SYS` that Mosquitto and EMQX have. They cost nothing while nobody subscribes.",
    ),
    (
        "bridges.NAME",
        "One section for each bridge to another MQTT broker, the same on every node. It is entered as a sink with this \
         name. To remove it, delete the section and run `rollcall ctl sinks remove NAME`.",
    ),
    ("bridges.NAME.tls", "Settings for `mqtts://`. New contents of the PEM files are used without a restart."),
    (
        "device_http",
        "The HTTPS interface for devices of Alibaba Cloud's IoT platform. It is separate from the interface for \
         operators.",
    ),
    ("device_http.tls", "TLS 1.2 and 1.3. You can do without it on loopback, or with `device_http.plaintext`."),
    (
        "devices",
        "Products, their devices, firmware and campaigns are in the cluster's registry: `/api/v1/products`, \
         `/api/v1/campaigns`.",
    ),
    ("drain", "How a node disconnects its clients before it stops."),
];

/// All keys.
pub fn keys() -> impl Iterator<Item = &'static KeySpec> {
    let groups = [
        KEYS,
        listeners::KEYS,
        cluster::KEYS,
        access::KEYS,
        sinks::KEYS,
        bridges::KEYS,
        http::KEYS,
        devices::KEYS,
        stored::KEYS,
        system::KEYS,
    ];
    groups.into_iter().flatten()
}

const KEYS: &[KeySpec] = &[
    key(
        "node.name",
        ValueType::Name,
        "node-0",
        "The name of this node. It must be unique in the cluster, and stay the same after a restart.",
    ),
    key(
        "node.data_dir",
        ValueType::Path,
        "./rollcall-data",
        "The directory in which this node stores its data. Each node needs its own.",
    ),
    key(
        "node.advertise_mqtt",
        ValueType::OptionalAddress,
        "",
        "The address at which clients reach this node. Events contain it as `node`, and clients are sent to it while \
         another node drains. Not set: the address of the first listener. If that one listens on all addresses: the \
         machine's first address that is not loopback.",
    ),
    key(
        "node.reload",
        ms(0, HOUR),
        "0s",
        "How often the node checks whether its configuration file has changed. A changed file is read again, as after \
         SIGHUP. `0s`: never.",
    ),
    key(
        "node.place",
        ValueType::OptionalName,
        "",
        "The name of the machine or pod on which the node runs. If the node was removed from the cluster and is then \
         started in another place, it joins again: it empties its `data_dir` and exits, and is a new node at its next \
         start. Not set: a node that was removed does not join again.",
    ),
    key(
        "node.zone",
        ValueType::OptionalName,
        "",
        "The zone in which the node runs: a group of machines that can fail together. The voters and the replicas of each \
         shard are spread over the zones. With three zones or more, the cluster survives the loss of any one.",
    ),
    key(
        "node.exit_delay",
        ms(0, 3_600 * SECOND),
        "10s",
        "How long a node that has failed, for example by an error of its disk, goes on answering over HTTP before it exits. \
         It serves no clients meanwhile, and `/healthz` fails. The delay lets Prometheus see why.",
    ),
    key(
        "node.secrets_key",
        ValueType::Secret,
        "",
        "The key that encrypts the secrets of sinks (signing secrets, headers, URLs with a query) in the registry and \
         in backups. It needs at least 32 characters, and must be the same on all nodes. Not set: these secrets are \
         stored without encryption. They are never shown in either case.",
    ),
    key("node.secrets_key_file", ValueType::OptionalPath, "", "A file that contains the key of `node.secrets_key`."),
    live(
        "session.connect_timeout",
        ms(100, 10 * MINUTE),
        "10s",
        "How long a new connection may take to send its CONNECT.",
    ),
    live(
        "session.expiry_max",
        ValueType::DurationLimit { min: SECOND, max: SESSION_LONGEST },
        "unlimited",
        "How long a session may exist without a connection. If a client asks for a longer time, its session ends \
         after this one, and 5.0 clients are told so. The persistent sessions of 3.x clients also end after this \
         time.",
    ),
    live(
        "session.receive_maximum",
        count(1, 65_535),
        "256",
        "How many QoS 1 and 2 messages a client may send before it gets the acknowledgement for the first of them.",
    ),
    live(
        "session.max_inflight",
        count(1, 10_000),
        "1000",
        "How many QoS 1 and 2 messages a client may be sent before it has acknowledged the first of them. It gets more \
         than 100 only if it acknowledges that many QoS 1 messages in a second, and never more than its own Receive \
         Maximum.",
    ),
    live(
        "session.topic_alias_maximum",
        count(0, 65_535),
        "32",
        "How many topic aliases a 5.0 client may set on one connection. 0: none.",
    ),
    live(
        "session.topic_aliases_sent",
        count(0, 65_535),
        "32",
        "For how many topics the broker uses aliases when it sends to a 5.0 client, if the client allows as many. The \
         first topics of a connection get them.",
    ),
    key(
        "session.write_buffer",
        bytes(4 * KIB, 64 * MIB),
        "256KiB",
        "How many encoded bytes may wait for a client's socket. While there are more, no further packets are encoded \
         for this client, and its messages at QoS 0 are dropped. After a payload of 64KiB or more, another 4MiB may wait.",
    ),
    seed(
        "limits.max_connections",
        ValueType::Limit { min: 0 },
        "unlimited",
        "How many connections the whole cluster may have. This limit is exact.",
    ),
    seed(
        "limits.max_connections_per_node",
        ValueType::Limit { min: 0 },
        "unlimited",
        "How many connections each node may have. This limit is exact.",
    ),
    live(
        "drain.rate",
        count(0, 1_000_000),
        "1000",
        "How many clients are told to leave each second. If the time is too short for all of them, it is more. 0: all \
         at once.",
    ),
    live(
        "drain.timeout",
        ms(SECOND, HOUR),
        "30s",
        "How long a drain may take. All clients are told to leave in the first four fifths of this time. Those that \
         are still there at its end are disconnected.",
    ),
];
