//! Generates a `mosquitto.conf`, its files and the clients that exercise it, from a seed.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rollcall_testkit::import::{LegacyHost, free_address};
use tokio::process::Child;

use crate::import::mosquitto::start_mosquitto;
use crate::import::pki::OpensslPki;

const CLIENTS_PER_LISTENER: usize = 7;
const PUMP_SUBJECT: &str = r"CN=pump,O=Example\, Inc.,C=DE";
const CREDENTIALS: [(Option<&str>, Option<&str>); 8] = [
    (None, None),
    (None, None),
    (Some("ann"), Some("ann")),
    (Some("ann"), Some("wrong")),
    (Some("ann"), None),
    (Some("bob"), Some("bob")),
    (Some("pump"), Some("pump")),
    (Some("eve"), Some("eve")),
];

/// A listener of the generated configuration.
pub struct ListenerSpec {
    pub address: SocketAddr,
    pub is_tls: bool,
    pub is_websocket: bool,
    pub requires_tls13: bool,
    /// The directive that takes the username from the client certificate, if any: `use_identity_as_username` or
    /// `use_subject_as_username`.
    name_setting: Option<&'static str>,
    /// Whether the username replaces the client id.
    replaces_client_id: bool,
}

/// How one client of a scenario connects.
#[derive(Debug)]
pub struct ClientSpec {
    /// The index of its listener in the scenario.
    pub listener: usize,
    pub id: String,
    pub username: Option<&'static str>,
    pub password: Option<&'static str>,
    /// The name of its certificate in [`OpensslPki`].
    pub certificate: Option<&'static str>,
    pub uses_tls12: bool,
    /// The URL path, if its listener uses WebSocket.
    pub path: &'static str,
}

/// The listeners and bridge of a generated Mosquitto configuration, and the clients that exercise it.
pub struct ImportScenario {
    pub listeners: Vec<ListenerSpec>,
    pub clients: Vec<ClientSpec>,
    /// If there is a bridge: the remote broker's plain listener, and the listener that the bridge connects to.
    pub remote_addresses: Option<[SocketAddr; 2]>,
}

/// Builds the lines of a random `mosquitto.conf`.
struct ScenarioGenerator<'a> {
    random: StdRng,
    pki: &'a OpensslPki,
    lines: Vec<String>,
}

impl ImportScenario {
    /// Generates the scenario of `seed`, and writes its files into `machine`. `passwords` has the password files
    /// `first` and `second`.
    pub fn generate(seed: u64, machine: &LegacyHost, pki: &OpensslPki, passwords: &LegacyHost) -> Self {
        let mut generator =
            ScenarioGenerator { random: StdRng::seed_from_u64(seed), pki, lines: vec!["user root".into()] };
        for (index, file) in ["first", "second"].into_iter().enumerate() {
            machine.write(&format!("passwords-{index}"), &passwords.read(file));
            machine.write(&format!("acl-{index}"), &generator.generate_acl());
        }
        let listeners = generator.add_listeners();
        let remote_addresses = generator.chance(0.3).then(|| generator.add_bridge(machine));
        let clients = generator.generate_clients(&listeners);
        machine.write("mosquitto.conf", &generator.lines.join("\n"));
        ImportScenario { listeners, clients, remote_addresses }
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().map(|listener| listener.address).collect()
    }

    /// Starts the Mosquitto at the far end of the bridge, if the scenario has one.
    pub async fn start_remote_broker(&self, machine: &LegacyHost) -> Option<Child> {
        Some(start_mosquitto(machine, "far.conf", &self.remote_addresses?).await)
    }
}

impl ScenarioGenerator<'_> {
    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.random).expect("options are not empty")
    }

    /// Adds lines with this probability, and returns whether it did. `PKI/` stands for the directory of the
    /// certificates.
    fn maybe_add(&mut self, probability: f64, lines: &str) -> bool {
        let is_added = self.chance(probability);
        if is_added {
            self.lines.push(lines.replace("PKI/", &self.pki.path("")));
        }
        is_added
    }

    fn add_one_of(&mut self, options: &[&str]) {
        let lines = self.pick(options);
        self.maybe_add(1.0, lines);
    }

    fn generate_acl(&mut self) -> String {
        // The observer needs these topics to know when all messages have arrived.
        let mut text = "pattern readwrite sync/#\n".to_owned();
        let subject = format!("user {PUMP_SUBJECT}");
        for section in ["", "user ann", "user bob", "user pump", "user eve", &subject] {
            text += &format!("{section}\n");
            for _ in 0..self.random.random_range(0..3) {
                let access = self.pick(&["", "read ", "write ", "readwrite ", "deny "]);
                text += &format!(
                    "topic {access}{}\n",
                    self.pick(&["#", "public/#", "public/+", "users/#", "users/ann", "secret"])
                );
            }
        }
        for _ in 0..self.random.random_range(0..3) {
            let access = self.pick(&["read", "write", "readwrite", "readwrite", "deny"]);
            text += &format!("pattern {access} {}\n", self.pick(&["users/%u", "clients/%c", "public/news"]));
        }
        text.replace("deny #", "deny secret")
    }

    /// Adds random directives for anonymous access, a password file and an ACL file.
    fn add_security(&mut self) {
        self.add_one_of(&["allow_anonymous true", "allow_anonymous true", "allow_anonymous false", ""]);
        self.add_one_of(&["password_file ROOT/passwords-0", "password_file ROOT/passwords-1", ""]);
        self.add_one_of(&["acl_file ROOT/acl-0", "acl_file ROOT/acl-1", ""]);
    }

    fn add_listeners(&mut self) -> Vec<ListenerSpec> {
        let is_per_listener = self.maybe_add(0.5, "per_listener_settings true");
        self.maybe_add(1.0, "set_tcp_nodelay true");
        self.maybe_add(0.2, "protocol mqtt");
        self.maybe_add(0.1, "clientid_prefixes device");
        self.maybe_add(0.2, "max_queued_messages 2000\nmax_packet_size 100000");
        let security_position = self.random.random_range(0..3);
        let count = self.random.random_range(1..=3);
        let mut listeners = Vec::new();
        for index in 0..count {
            // Mosquitto 2.0.11 does not start with WebSocket listeners alone.
            listeners.push(self.add_listener(if index == 0 { 0.0 } else { 0.4 }));
            if is_per_listener || index == security_position % count {
                self.add_security();
            }
        }
        listeners
    }

    fn add_listener(&mut self, websocket_probability: f64) -> ListenerSpec {
        let address = free_address();
        self.lines.push(format!("listener {} 127.0.0.1", address.port()));
        let mut listener = ListenerSpec {
            address,
            is_websocket: self.maybe_add(websocket_probability, "protocol websockets\nsocket_domain ipv4"),
            replaces_client_id: self.maybe_add(0.15, "use_username_as_clientid true"),
            is_tls: self.chance(0.5),
            requires_tls13: false,
            name_setting: None,
        };
        if !listener.is_tls {
            self.maybe_add(0.1, "cafile PKI/root.crt\nrequire_certificate true\nuse_identity_as_username true");
            return listener;
        }
        self.add_one_of(&[
            "certfile PKI/old-server.crt\nkeyfile PKI/old-server.key\ncafile PKI/root.crt",
            "certfile PKI/fullchain.crt\nkeyfile PKI/server.key\ncafile PKI/root.crt",
            "certfile PKI/server.crt\nkeyfile PKI/server.key\ncafile PKI/bundle.crt",
        ]);
        // libwebsockets creates the TLS context of a WebSocket listener, and is not given the TLS version or the
        // revocation list.
        listener.requires_tls13 = !listener.is_websocket && self.maybe_add(0.15, "tls_version tlsv1.3");
        if self.maybe_add(0.6, "require_certificate true") {
            if !listener.is_websocket {
                self.maybe_add(0.4, "crlfile PKI/root.crl");
            }
            listener.name_setting =
                self.pick(&[None, Some("use_identity_as_username"), Some("use_subject_as_username")]);
            self.lines.extend(listener.name_setting.map(|setting| format!("{setting} true")));
        }
        listener
    }

    fn add_bridge(&mut self, machine: &LegacyHost) -> [SocketAddr; 2] {
        let addresses = [free_address(), free_address()];
        let [plain, bridged] = addresses.map(|address| address.port());
        let mut remote = format!(
            "user root\nallow_anonymous true\nset_tcp_nodelay true\nlistener {plain} 127.0.0.1\nlistener {bridged} 127.0.0.1\n"
        );
        self.lines.push(format!("connection far\naddress 127.0.0.1:{bridged}"));
        if self.maybe_add(0.5, "bridge_cafile PKI/root.crt") {
            let [certificate, key] =
                self.pick(&[["fullchain.crt", "server.key"], ["old-server.crt", "old-server.key"]]);
            remote += &format!("certfile {}\nkeyfile {}\n", self.pki.path(certificate), self.pki.path(key));
            self.maybe_add(if key == "server.key" { 0.3 } else { 1.0 }, "bridge_insecure true");
            if self.maybe_add(0.5, "bridge_certfile PKI/ann.crt\nbridge_keyfile PKI/ann.key") {
                remote += &format!("require_certificate true\ncafile {}\n", self.pki.path("root.crt"));
            }
        }
        machine.write("far.conf", &remote);
        self.add_one_of(&["", "bridge_protocol_version mqttv311", "bridge_protocol_version mqttv50"]);
        self.maybe_add(0.5, "notifications false");
        self.maybe_add(0.3, "bridge_outgoing_retain false");
        self.maybe_add(0.3, "remote_clientid site-7\ncleansession true");
        // One QoS for all lines keeps the messages in order.
        let qos = self.pick(&["0", "1", "\"\""]);
        for pattern in ["public/#", "users/+", "secret"] {
            let direction = self.pick(&["in", "out", "both", "BOTH"]);
            let prefixes = self.pick(&["", "\"\" site/", "\"\" \"\"", "# a comment"]);
            self.maybe_add(0.7, &format!("topic {pattern} {direction} {qos} {prefixes}"));
        }
        self.lines.push(format!("topic sync/out out {qos}\ntopic sync/in in {qos}"));
        addresses
    }

    fn generate_clients(&mut self, listeners: &[ListenerSpec]) -> Vec<ClientSpec> {
        let mut clients = Vec::new();
        let mut replaced_ids = BTreeSet::new();
        for (index, listener) in listeners.iter().enumerate() {
            for number in 0..CLIENTS_PER_LISTENER {
                let (username, password) = self.pick(&CREDENTIALS);
                let certificates = ["ann", "ann", "pump", "pump", "revoked", "expired", "forged"];
                let certificate = (listener.is_tls && self.chance(0.85)).then(|| self.pick(&certificates));
                // Clients with the same id would disconnect each other.
                let name = if listener.name_setting.is_some() { certificate } else { username };
                if listener.replaces_client_id && name.is_some_and(|name| !replaced_ids.insert(name)) {
                    continue;
                }
                let prefix = self.pick(&["device-", "device-", "device-", "device/", "other-"]);
                clients.push(ClientSpec {
                    listener: index,
                    id: format!("{prefix}{index}{number}"),
                    username,
                    password,
                    certificate,
                    uses_tls12: self.chance(0.5),
                    path: self.pick(&["/", "/mqtt", "/mqtt/", "/ws"]),
                });
            }
        }
        clients
    }
}
