//! Validates the constraints between keys, after each value has been validated by itself.

use std::net::{IpAddr, SocketAddr};

use rollcall_outbound::web;

use super::{
    error::{ConfigError, ConfigErrors},
    resolve::{ResolvedSetting, SettingsByName},
    sections::{ClientAuth, Config, ListenerSection, OidcSection, ProxyProtocol, UsernameSource},
    source::ValueOrigin,
    value_type::REDACTED,
};
use crate::sections::ListenerDialect;
use crate::tenant_template;

/// Checks all constraints between keys, and returns every violation.
pub(super) fn validate(config: &Config, settings: &SettingsByName) -> Result<(), ConfigErrors> {
    let mut validator = Validator { settings, errors: Vec::new() };
    check_timing(config, &mut validator);
    check_listeners(config, &mut validator);
    check_membership(config, &mut validator);
    check_cluster_tls(config, &mut validator);
    check_http_auth(config, &mut validator);
    check_oidc(&config.http.oidc, &mut validator);
    check_http_tls(config, &mut validator);
    check_bind_addresses(config, &mut validator);
    if validator.errors.is_empty() { Ok(()) } else { Err(ConfigErrors(validator.errors)) }
}

/// Collects the violated constraints of one configuration.
struct Validator<'a> {
    settings: &'a SettingsByName,
    errors: Vec<ConfigError>,
}

impl Validator<'_> {
    /// Records a conflict at `key`, explained by `rule`, unless `condition` holds.
    fn require(&mut self, condition: bool, key: &str, rule: impl FnOnce(&Self) -> String) {
        if condition {
            return;
        }
        let rule = rule(self);
        let origin = self.settings.get(key).map_or(ValueOrigin::Default, |setting| setting.origin.clone());
        self.errors.push(ConfigError::Conflict { key: key.to_owned(), value: self.display_value(key), origin, rule });
    }

    /// Formats the value of `key` for an error message, with secrets redacted.
    fn display_value(&self, key: &str) -> String {
        let setting = self.settings.get(key);
        match setting.and_then(|setting| setting.value.as_ref()) {
            Some(_) if setting.is_some_and(ResolvedSetting::is_secret) => REDACTED.to_owned(),
            Some(value) => value.to_string(),
            None => "(not set)".to_owned(),
        }
    }

    /// Records that the key `lesser` must be below the key `greater`, unless `condition` holds.
    fn require_below(&mut self, condition: bool, lesser: &str, greater: &str) {
        self.require(condition, lesser, |validator| {
            format!("must be below {greater} = {}", validator.display_value(greater))
        });
    }
}

/// Checks that the cluster's intervals, leases and timeouts are in the required order.
fn check_timing(config: &Config, validator: &mut Validator<'_>) {
    const ELECTIONS_PER_ROUTE_LEASE: u32 = 3;
    let cluster = &config.cluster;
    validator.require_below(
        cluster.heartbeat_interval < cluster.election_timeout,
        "cluster.heartbeat_interval",
        "cluster.election_timeout",
    );
    validator.require(
        cluster.route_lease >= cluster.election_timeout * ELECTIONS_PER_ROUTE_LEASE,
        "cluster.route_lease",
        |validator| {
            format!(
                "must be at least {ELECTIONS_PER_ROUTE_LEASE} times cluster.election_timeout = {}",
                validator.display_value("cluster.election_timeout")
            )
        },
    );
    validator.require_below(cluster.route_lease < cluster.lease, "cluster.route_lease", "cluster.lease");
    validator.require_below(cluster.lease < cluster.node_timeout, "cluster.lease", "cluster.node_timeout");
    validator.require_below(
        cluster.batch_interval < cluster.route_lease,
        "cluster.batch_interval",
        "cluster.route_lease",
    );
    validator.require_below(
        cluster.batch_interval < cluster.claim_timeout,
        "cluster.batch_interval",
        "cluster.claim_timeout",
    );
}

fn check_listeners(config: &Config, validator: &mut Validator<'_>) {
    for (name, listener) in &config.listeners {
        let key = |leaf: &str| format!("listeners.{name}.{leaf}");
        validator.require(listener.keep_alive_min <= listener.keep_alive_max, &key("keep_alive_min"), |validator| {
            format!("must not be above {} = {}", key("keep_alive_max"), validator.display_value(&key("keep_alive_max")))
        });
        check_transport(&key, listener, validator);
        if let Some(template) = &listener.tenant {
            if let Err(error) = tenant_template::expand(template, |_| Some("x".to_owned())) {
                validator.require(false, &key("tenant"), |_| error.to_string());
            }
            validator.require(listener.dialect != ListenerDialect::Alibaba, &key("tenant"), |_| {
                "the products and devices of the dialect alibaba belong to the whole cluster".to_owned()
            });
        }
        for (buffer_bytes, buffer_key) in [
            (config.inbox.max_bytes, "inbox.max_bytes"),
            (config.cluster.link_window_bytes, "cluster.link_window_bytes"),
        ] {
            validator.require(listener.max_packet_size <= buffer_bytes, &key("max_packet_size"), |validator| {
                format!(
                    "must not be above {buffer_key} = {}, or such a packet could never be forwarded",
                    validator.display_value(buffer_key)
                )
            });
        }
    }
}

/// Checks one listener's TLS and PROXY protocol keys. `key` returns the full name of one of its keys.
fn check_transport(key: &impl Fn(&str) -> String, listener: &ListenerSection, validator: &mut Validator<'_>) {
    let tls = &listener.tls;
    let is_encrypted = listener.r#type.is_encrypted();
    let requests_certificate = tls.client_auth != ClientAuth::None;
    let for_encrypted = |_: &Validator<'_>| "is for listeners of type tls and wss".to_owned();
    for (leaf, file) in [("tls.cert", &tls.cert), ("tls.key", &tls.key), ("tls.client_ca", &tls.client_ca)] {
        validator.require(is_encrypted || file.is_none(), &key(leaf), for_encrypted);
        if is_encrypted && leaf != "tls.client_ca" && file.is_none() {
            let rule = "a TLS listener requires it".to_owned();
            validator.errors.push(ConfigError::MissingKey { key: key(leaf), rule });
        }
    }
    validator.require(is_encrypted || !requests_certificate, &key("tls.client_auth"), for_encrypted);
    validator.require(!is_encrypted || tls.client_ca.is_none() || requests_certificate, &key("tls.client_ca"), |_| {
        format!("is of no use while {} = none: set that to optional or required", key("tls.client_auth"))
    });
    validator.require(is_encrypted || tls.chain.is_none(), &key("tls.chain"), for_encrypted);
    for (leaf, is_set) in [("tls.crl", tls.crl.is_some()), ("tls.legacy_certificates", tls.legacy_certificates)] {
        validator
            .require(!is_set || tls.client_ca.is_some(), &key(leaf), |_| format!("needs {}", key("tls.client_ca")));
    }
    validator.require(
        requests_certificate || tls.username_from == UsernameSource::Connect || listener.takes_name_from_proxy(),
        &key("tls.username_from"),
        |_| {
            format!(
                "needs client certificates: set {} to optional or required, or take the common_name from a proxy with {} = v2",
                key("tls.client_auth"),
                key("proxy_protocol")
            )
        },
    );
    if listener.proxy_protocol != ProxyProtocol::Off && listener.trusted_proxies.is_empty() {
        let rule = "proxy_protocol requires it: list the load balancer's addresses".to_owned();
        validator.errors.push(ConfigError::MissingKey { key: key("trusted_proxies"), rule });
    }
}

/// Checks the numbers of replicas and voters, and that the nodes in `cluster.peers` can identify and reach this one.
fn check_membership(config: &Config, validator: &mut Validator<'_>) {
    // An even number needs a larger majority, but tolerates no more failures.
    for (number, key) in
        [(config.cluster.replicas as usize, "cluster.replicas"), (config.cluster.voters, "cluster.voters")]
    {
        validator.require(number % 2 == 1, key, |_| "must be an odd number".to_owned());
    }
    let peers = &config.cluster.peers;
    if peers.is_empty() {
        return;
    }
    let own_address = config.cluster.advertised_rpc();
    validator.require(peers.contains(&own_address), "cluster.peers", |_| {
        format!("must list this node too, by its cluster.rpc_advertise (or cluster.rpc_bind) = \"{own_address}\"")
    });
    let name_is_default = validator.settings.get("node.name").is_none_or(|s| s.origin == ValueOrigin::Default);
    if name_is_default && peers.len() > 1 {
        validator.errors.push(ConfigError::MissingKey {
            key: "node.name".to_owned(),
            rule: "with several cluster.peers each node needs a name of its own".to_owned(),
        });
    }
    if config.cluster.rpc_advertise.is_none() && config.cluster.rpc_bind.ip().is_unspecified() {
        validator.errors.push(ConfigError::MissingKey {
            key: "cluster.rpc_advertise".to_owned(),
            rule: format!("other nodes cannot reach the wildcard cluster.rpc_bind = \"{}\"", config.cluster.rpc_bind),
        });
    }
}

/// Checks that TLS between nodes has all three files. Without TLS, the port must be on loopback, or `cluster.plaintext`
/// set.
fn check_cluster_tls(config: &Config, validator: &mut Validator<'_>) {
    let cluster = &config.cluster;
    let tls = &config.cluster.tls;
    let files = [("cluster.tls.ca", &tls.ca), ("cluster.tls.cert", &tls.cert), ("cluster.tls.key", &tls.key)];
    if files.iter().any(|(_, file)| file.is_some()) {
        for (key, _) in files.iter().filter(|(_, file)| file.is_none()) {
            let rule = "cluster.tls.ca, cluster.tls.cert and cluster.tls.key belong together".to_owned();
            validator.errors.push(ConfigError::MissingKey { key: (*key).to_owned(), rule });
        }
        let rule = |_: &Validator<'_>| "contradicts cluster.tls: nodes either use TLS or do not".to_owned();
        validator.require(!cluster.plaintext, "cluster.plaintext", rule);
        return;
    }
    let rule = |_: &Validator<'_>| {
        "is not a loopback address, and nodes would communicate without TLS: set cluster.tls.ca, cluster.tls.cert and \
         cluster.tls.key, or cluster.plaintext = true where the network is trusted"
            .to_owned()
    };
    validator.require(cluster.plaintext || cluster.rpc_bind.ip().is_loopback(), "cluster.rpc_bind", rule);
}

/// Checks that each HTTP role has its own token. Without tokens or OIDC, the port must be on loopback, or
/// `http.allow_unauthenticated` set.
fn check_http_auth(config: &Config, validator: &mut Validator<'_>) {
    let http = &config.http;
    let tokens = [
        ("http.token", &http.token),
        ("http.operator_token", &http.operator_token),
        ("http.viewer_token", &http.viewer_token),
        ("http.metrics_token", &http.metrics_token),
    ];
    let set: Vec<_> = tokens.into_iter().filter(|(_, token)| token.is_some()).collect();
    for (index, (key, token)) in set.iter().enumerate() {
        if let Some((other, _)) = set[..index].iter().find(|(_, taken)| taken == token) {
            validator.require(false, key, |_| format!("is the same as {other}: give each its own"));
        }
    }
    let rule = |_: &Validator<'_>| {
        "is not a loopback address, and anyone would have full access: set http.token, or http.allow_unauthenticated = true \
         where the network is trusted"
            .to_owned()
    };
    let has_token_file = http.token_files().iter().any(|(_, path)| path.is_some());
    let requires_auth = !set.is_empty() || has_token_file || http.oidc.issuer.is_some();
    validator.require(http.allow_unauthenticated || requires_auth || http.bind.ip().is_loopback(), "http.bind", rule);
}

/// Minimum length of the key that signs session cookies.
const MIN_SESSION_KEY_CHARS: usize = 32;

/// Checks that OIDC, if enabled, has an HTTPS issuer, a client id, a long enough session key, and at least one role
/// mapping.
fn check_oidc(oidc: &OidcSection, validator: &mut Validator<'_>) {
    let Some(issuer) = &oidc.issuer else { return };
    validator.require(web::is_confidential(issuer), "http.oidc.issuer", |_| {
        "must begin with https://, to protect sign-ins; http:// is only allowed for a provider on this machine"
            .to_owned()
    });
    let mut require_set = |is_set: bool, key: &str, rule: &str| {
        if !is_set {
            validator.errors.push(ConfigError::MissingKey { key: key.to_owned(), rule: rule.to_owned() });
        }
    };
    require_set(oidc.client_id.is_some(), "http.oidc.client_id", "http.oidc.issuer requires it");
    require_set(
        oidc.session_key.is_some(),
        "http.oidc.session_key",
        "with http.oidc.issuer, all nodes need the same key to accept each other's sessions: `openssl rand -hex 32` \
         makes one",
    );
    let has_roles = [&oidc.admins, &oidc.operators, &oidc.viewers].iter().any(|values| !values.is_empty());
    require_set(
        has_roles,
        "http.oidc.admins",
        "nobody could sign in: assign a role in http.oidc.admins, operators or viewers",
    );
    let is_long_enough = oidc.session_key.as_ref().is_none_or(|key| key.len() >= MIN_SESSION_KEY_CHARS);
    validator.require(is_long_enough, "http.oidc.session_key", |_| {
        format!("must have at least {MIN_SESSION_KEY_CHARS} characters: `openssl rand -hex 32` makes one")
    });
}

/// Checks that each HTTP interface has both a certificate and a key, or neither.
///
/// For the device interface, it also checks that a non-loopback port has TLS or `device_http.plaintext`, and that
/// devices can store the advertised MQTT host.
fn check_http_tls(config: &Config, validator: &mut Validator<'_>) {
    let devices = &config.device_http;
    for (section, tls) in [("http", &config.http.tls), ("device_http", &devices.tls)] {
        let missing = match (&tls.cert, &tls.key) {
            (Some(_), None) => "key",
            (None, Some(_)) => "cert",
            (_, _) => continue,
        };
        let rule = format!("{section}.tls.cert and {section}.tls.key belong together");
        validator.errors.push(ConfigError::MissingKey { key: format!("{section}.tls.{missing}"), rule });
    }
    let is_loopback = devices.bind.is_none_or(|bind| bind.ip().is_loopback());
    let rule = |_: &Validator<'_>| {
        "is not a loopback address, and devices would send their secrets unencrypted: set device_http.tls.cert \
         and device_http.tls.key, or device_http.plaintext = true where a load balancer terminates TLS"
            .to_owned()
    };
    validator.require(is_loopback || devices.plaintext || devices.tls.cert.is_some(), "device_http.bind", rule);
    let host_length = devices
        .advertise_mqtt
        .as_deref()
        .and_then(|address| address.rsplit_once(':'))
        .map_or(0, |(host, _)| host.len());
    validator.require(host_length <= 64, "device_http.advertise_mqtt", |_| {
        "has a host of more than 64 characters: devices cannot store it".to_owned()
    });
}

/// Checks that no two listeners or interfaces bind conflicting addresses.
fn check_bind_addresses(config: &Config, validator: &mut Validator<'_>) {
    let mut binds =
        vec![("cluster.rpc_bind".to_owned(), config.cluster.rpc_bind), ("http.bind".to_owned(), config.http.bind)];
    binds.extend(config.device_http.bind.map(|bind| ("device_http.bind".to_owned(), bind)));
    binds.extend(config.listeners.iter().map(|(name, listener)| (format!("listeners.{name}.bind"), listener.bind)));
    for (index, (key, bind)) in binds.iter().enumerate() {
        let is_taken = |(other, taken): &&(String, SocketAddr)| {
            // Two listeners can share a port between IPv4 and IPv6.
            let is_dual_stack_pair = other.starts_with("listeners.") && taken.is_ipv4() != bind.is_ipv4();
            addresses_conflict(*taken, *bind) && !is_dual_stack_pair
        };
        if let Some((other, taken)) = binds[..index].iter().find(is_taken) {
            validator.require(false, key, |_| format!("is already taken by {other} = \"{taken}\""));
        }
    }
}

/// Returns whether two addresses cannot both be bound. Port 0 stands for any free port, and so never conflicts.
pub fn addresses_conflict(a: SocketAddr, b: SocketAddr) -> bool {
    let overlap = |a: IpAddr, b: IpAddr| a == b || a.is_unspecified() || b.is_unspecified();
    a.port() != 0 && a.port() == b.port() && overlap(a.ip(), b.ip())
}
