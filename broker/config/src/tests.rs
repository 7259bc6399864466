//! Tests of loading, validating and printing a whole configuration.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use super::key::KeySpec;
use super::value_type::{RawValue, ValueType};
use super::*;

/// Loads a configuration from these `--set` arguments alone.
fn load_with_set(set: &[&str]) -> Result<EffectiveConfig, ConfigErrors> {
    EffectiveConfig::load(&ConfigSources {
        set: set.iter().map(ToString::to_string).collect(),
        ..ConfigSources::default()
    })
}

fn load_error_text(set: &[&str]) -> String {
    load_with_set(set).unwrap_err().to_string()
}

/// Writes `text` to a configuration file in `dir`, and returns sources that consist of that file.
fn write_config_file(dir: &tempfile::TempDir, text: &str) -> ConfigSources {
    let path = dir.path().join("rollcall.toml");
    fs::write(&path, text).unwrap();
    ConfigSources { file: Some(path), ..ConfigSources::default() }
}

/// Returns a valid value that sets the key: its default, unless that leaves it unset.
fn sample_value(key: &KeySpec) -> &str {
    match key.value_type {
        ValueType::Secret | ValueType::Password => &key.name,
        ValueType::OptionalAddress => "broker.example:1883",
        ValueType::OptionalBind => "127.0.0.1:8443",
        ValueType::OptionalUrl => "https://example.org",
        ValueType::OptionalPath => "file.pem",
        ValueType::OptionalName | ValueType::OptionalText | ValueType::OptionalLines | ValueType::Texts => "rack-7",
        ValueType::Limit { .. } | ValueType::AutoInteger { .. } => "100",
        ValueType::SizeLimit { .. } => "100KiB",
        ValueType::AutoSize { .. } => "2GiB",
        ValueType::DurationLimit { .. } => "7d",
        _ => key.default,
    }
}

/// Returns the part of the JSON Schema that describes the key `name`.
fn key_schema<'a>(schema: &'a serde_json::Value, name: &str) -> &'a serde_json::Value {
    let path = name.replace('.', "/properties/").replace("/properties/NAME", "/additionalProperties");
    schema.pointer(&format!("/properties/{path}")).unwrap_or_else(|| panic!("the schema lacks {name}"))
}

#[test]
fn every_key_has_a_valid_default_and_a_description() {
    for key in table::keys() {
        assert!(key.value_type.validate(&RawValue::Text(key.default.to_owned())).is_ok(), "{}", key.name);
        assert!(key.description.ends_with('.') && !key.description.contains(['\n', '\t']), "{}", key.name);
    }
}

#[test]
fn defaults_are_a_single_node_on_loopback() {
    let effective = load_with_set(&[]).unwrap();
    assert!(effective.is_default());
    let config = effective.config;
    assert_eq!(config.node.data_dir, Path::new("./rollcall-data"));
    assert_eq!(config.listeners["tcp"].bind.to_string(), "127.0.0.1:1883");
    assert_eq!(config.http.bind.to_string(), "127.0.0.1:8080");
    assert_eq!(config.cluster.advertised_rpc(), "127.0.0.1:7400");
    assert!(config.cluster.peers.is_empty());
    assert!(config.access.anonymous);
    assert_eq!(config.limits.max_connections, None);
    assert_eq!(config.listeners["tcp"].keep_alive_grace.idle_timeout(Duration::from_secs(60)), Duration::from_secs(90));
}

#[test]
fn automatic_shard_count_is_the_fewest_that_spread_evenly() {
    let shards = |nodes: usize, setting: &str| {
        // The last address repeats the first, as in the Helm chart.
        let peers: Vec<String> = (0..nodes).chain([0]).map(|node| format!("127.0.0.1:{}", 7400 + node)).collect();
        let peers = format!("cluster.peers={}", peers.join(","));
        load_with_set(&["node.name=first", &peers, setting]).unwrap().config.cluster.initial_shard_count()
    };
    assert_eq!([1, 2, 3, 4, 5, 6, 7, 9].map(|nodes| shards(nodes, "cluster.shards=auto")), [1, 1, 1, 4, 5, 2, 7, 3]);
    assert_eq!([5, 7, 10].map(|nodes| shards(nodes, "cluster.replicas=5")), [1, 7, 2]);
    assert_eq!(shards(3, "cluster.shards=8"), 8);
    assert_eq!(load_with_set(&[]).unwrap().config.cluster.initial_shard_count(), 1);
}

#[test]
fn every_key_deserializes_into_its_field() {
    let mut set: Vec<String> =
        table::keys().map(|key| format!("{}={}", key.name.replace("NAME", "tcp"), sample_value(key))).collect();
    set.extend(["listeners.tcp.type=tls".into(), "listeners.tcp.tls.client_auth=optional".into()]);
    set.push("http.oidc.session_key=0123456789abcdef0123456789abcdef".into());
    let effective = EffectiveConfig::load(&ConfigSources { set, ..ConfigSources::default() }).unwrap();
    assert!(effective.settings.values().all(|setting| setting.origin == ValueOrigin::Set));
    assert_eq!(effective.config.limits.max_connections_per_node, Some(100));
}

#[test]
fn every_key_belongs_to_a_section_of_the_reference() {
    for key in table::keys() {
        let section = key.name.rsplit_once('.').unwrap().0;
        assert!(table::sections().iter().any(|spec| spec.name == section), "{}", key.name);
    }
}

#[test]
fn set_wins_over_env_wins_over_file_wins_over_default() {
    let dir = tempfile::tempdir().unwrap();
    let mut sources =
        write_config_file(&dir, "[drain]\nrate = 1\n[inbox]\nmax_messages = 1\n[session]\nreceive_maximum = 1\n");
    sources.env.insert("ROLLCALL__INBOX__MAX_MESSAGES".into(), "2".into());
    sources.env.insert("ROLLCALL__SESSION__RECEIVE_MAXIMUM".into(), "2".into());
    sources.set = vec!["session.receive_maximum=2".into(), "session.receive_maximum=3".into()];
    let effective = EffectiveConfig::load(&sources).unwrap();
    assert_eq!(effective.config.drain.rate, 1);
    assert_eq!(effective.config.inbox.max_messages, 2);
    assert_eq!(effective.config.session.receive_maximum, 3);
    assert_eq!(effective.config.events.max_stored, 1_000_000);
    let origin = |key: &str| effective.settings[key].origin.to_string();
    assert!(origin("drain.rate").ends_with("rollcall.toml:2"), "{}", origin("drain.rate"));
    assert_eq!(origin("inbox.max_messages"), "env ROLLCALL__INBOX__MAX_MESSAGES");
    assert_eq!(origin("session.receive_maximum"), "--set");
    assert_eq!(origin("events.max_stored"), "default");
}

#[test]
fn no_two_keys_or_sections_share_a_name() {
    let keys = table::keys().map(|key| &key.name);
    let mut names = BTreeSet::new();
    for name in keys.chain(table::sections().iter().map(|section| &section.name)) {
        assert!(names.insert(name), "{name}");
    }
}

#[test]
fn unknown_key_is_refused_in_every_source_without_its_value() {
    let dir = tempfile::tempdir().unwrap();
    let variable = ("ROLLCALL__ACCESS__SAS__SECOND_KEY".to_owned(), "s3cret".to_owned());
    for sources in [
        write_config_file(&dir, "access.sas.second_key = \"s3cret\""),
        ConfigSources { env: [variable].into(), ..ConfigSources::default() },
        ConfigSources { set: vec!["access.sas.second_key=s3cret".to_owned()], ..ConfigSources::default() },
    ] {
        let text = EffectiveConfig::load(&sources).unwrap_err().to_string();
        assert!(text.starts_with("unknown key access.sas.second_key ("), "{text}");
        assert!(text.ends_with("did you mean access.sas.secondary_key?") && !text.contains("s3cret"), "{text}");
    }
}

#[test]
fn unknown_key_error_suggests_nearest_key() {
    let text = load_error_text(&["cluster.lesae=7s"]);
    assert_eq!(text, "unknown key cluster.lesae (--set); did you mean cluster.lease?");
    let text = load_error_text(&["lease=7s"]);
    assert!(text.ends_with("did you mean cluster.lease?"), "{text}");
    let text = load_error_text(&["drain.zzz=7s"]);
    assert_eq!(text, "unknown key drain.zzz (--set) Allowed here: drain.rate, drain.timeout");
    let text = load_error_text(&["clutser.lease=7s"]);
    assert!(text.ends_with("did you mean cluster.lease?"), "{text}");
    let text = load_error_text(&["drain.lease=7s"]);
    assert!(text.ends_with("did you mean cluster.lease? Allowed here: drain.rate, drain.timeout"), "{text}");
    let text = load_error_text(&["http.open=true"]);
    assert!(!text.contains("did you mean") && text.contains("http.allow_unauthenticated"), "{text}");
}

#[test]
fn unknown_key_error_names_its_origin() {
    let dir = tempfile::tempdir().unwrap();
    let mut sources = write_config_file(&dir, "[listeners.mqtt]\n\nbnid = \"127.0.0.1:1\"\n");
    sources.env.insert("ROLLCALL__HTTP__TOCKEN".into(), "x".into());
    let text = EffectiveConfig::load(&sources).unwrap_err().to_string();
    assert!(text.contains("rollcall.toml:3); did you mean listeners.mqtt.bind?"), "{text}");
    assert!(text.contains("http.tocken (env ROLLCALL__HTTP__TOCKEN); did you mean http.token?"), "{text}");
}

#[test]
fn invalid_value_error_lists_allowed_values() {
    let text = load_error_text(&["cluster.lease=7"]);
    assert!(text.starts_with("cluster.lease = \"7\" (--set): allowed is a duration from 300ms to 2m"), "{text}");
    let text = load_error_text(&["events.node_format=adress"]);
    assert_eq!(text, "events.node_format = \"adress\" (--set): allowed is address or name; did you mean address?");
    let text = load_error_text(&["listeners.tcp.type=udp"]);
    assert_eq!(text, "listeners.tcp.type = \"udp\" (--set): allowed is tcp or tls or ws or wss");
    let text = load_error_text(&["cluster=3"]);
    assert!(text.starts_with("cluster (--set) is a section, not a key: give one of cluster.batch_interval"), "{text}");
    let text = load_error_text(&["listeners.Tcp.bind=127.0.0.1:1"]);
    assert!(text.starts_with("listener name `Tcp`"), "{text}");
    assert!(load_error_text(&["nonsense"]).contains("--set section.key=value"));
}

#[test]
fn all_errors_are_reported_together() {
    let text = load_error_text(&["cluster.lesae=7s", "drain.rate=-1", "http.bind=nowhere"]);
    assert_eq!(text.lines().count(), 3, "{text}");
}

#[test]
fn values_of_the_wrong_toml_type_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let sources = write_config_file(
        &dir,
        "[drain]\nrate = 1.5\n[cluster]\nname = 7\npeers = [1]\n[access]\nanonymous = \"maybe\"\n",
    );
    let text = EffectiveConfig::load(&sources).unwrap_err().to_string();
    for expected in ["drain.rate = 1.5", "cluster.name = 7", "cluster.peers = [1]", "access.anonymous = \"maybe\""] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn leases_out_of_order_are_refused() {
    let text = load_error_text(&["cluster.lease=10s"]);
    assert_eq!(text, "cluster.lease = \"10s\" (--set): must be below cluster.node_timeout = \"10s\"");
    let text = load_error_text(&["cluster.route_lease=8s"]);
    assert!(text.contains("must be below cluster.lease = \"7s\""), "{text}");
    let text = load_error_text(&["cluster.election_timeout=1s"]);
    assert!(text.starts_with("cluster.route_lease = \"2s\" (default): must be at least 3 times"), "{text}");
    let text = load_error_text(&["cluster.heartbeat_interval=300ms"]);
    assert!(text.contains("must be below cluster.election_timeout"), "{text}");
}

#[test]
fn conflicting_values_are_rejected() {
    let text = load_error_text(&["http.bind=0.0.0.0:1883", "http.allow_unauthenticated=true"]);
    assert!(
        text.contains("listeners.tcp.bind = \"127.0.0.1:1883\" (default): is already taken by http.bind"),
        "{text}"
    );
    let packet = |set: &[&str]| load_with_set(set).unwrap().config.listeners["tcp"].max_packet_size;
    assert_eq!(packet(&[]), 2 << 20);
    assert_eq!(packet(&["inbox.max_bytes=1MiB"]), 256 << 10, "the default shrinks to fit a small inbox");
    let text = load_error_text(&["listeners.tcp.max_packet_size=8MiB"]);
    assert!(text.contains("must not be above inbox.max_bytes"), "{text}");
    let text = load_error_text(&["listeners.tcp.keep_alive_min=60s", "listeners.tcp.keep_alive_max=30s"]);
    assert!(text.contains("must not be above listeners.tcp.keep_alive_max"), "{text}");
    let text = load_error_text(&["cluster.peers=0.0.0.0:7400,b:7400", "cluster.rpc_bind=0.0.0.0:7400"]);
    assert!(text.contains("node.name is not set") && text.contains("cluster.rpc_advertise is not set"), "{text}");
    let text = load_error_text(&["cluster.peers=a:7400,a:7400", "node.name=a"]);
    assert!(text.contains("must list this node too"), "{text}");
}

#[test]
fn a_peer_that_is_listed_twice_counts_once() {
    let peers = "cluster.peers=a.example:7400,127.0.0.1:7400,a.example:7400";
    assert!(load_with_set(&[peers, "node.name=a"]).is_ok());
}

#[test]
fn schema_has_every_key_with_its_reload_behavior() {
    let schema = json_schema();
    for key in table::keys() {
        assert_eq!(key_schema(&schema, &key.name)["x-change"], key.reload_behavior.as_str(), "{}", key.name);
    }
}

#[test]
fn listener_keys_require_their_dependencies() {
    let text = load_error_text(&["listeners.a.type=tls", "listeners.a.tls.cert=c.pem"]);
    assert!(text.contains("listeners.a.tls.key is not set"), "{text}");
    let text = load_error_text(&["listeners.a.type=ws", "listeners.a.tls.cert=c.pem"]);
    assert!(text.contains("is for listeners of type tls and wss"), "{text}");
    let tls = ["listeners.a.type=wss", "listeners.a.tls.cert=c.pem", "listeners.a.tls.key=k.pem"];
    assert!(load_with_set(&tls).is_ok());
    assert!(load_with_set(&[&tls[..], &["listeners.a.tls.client_auth=required"]].concat()).is_ok(), "by the registry");
    let text = load_error_text(&[&tls[..], &["listeners.a.tls.client_ca=ca.pem"]].concat());
    assert!(text.contains("client_ca") && text.contains("client_auth = none"), "{text}");
    let text = load_error_text(&["listeners.a.tls.client_auth=required"]);
    assert!(text.contains("is for listeners of type tls and wss") && !text.contains("client_ca"), "{text}");
    let text = load_error_text(&["listeners.a.proxy_protocol=v2"]);
    assert!(text.contains("listeners.a.trusted_proxies is not set"), "{text}");
    assert!(load_with_set(&["listeners.a.proxy_protocol=v2", "listeners.a.trusted_proxies=10.0.0.0/8"]).is_ok());
}

#[test]
fn non_loopback_rpc_requires_tls_or_plaintext_opt_in() {
    let non_loopback = ["cluster.rpc_bind=0.0.0.0:7400", "cluster.rpc_advertise=node-0.example:7400"];
    let text = load_error_text(&non_loopback);
    assert!(text.contains("cluster.rpc_bind") && text.contains("cluster.plaintext = true"), "{text}");
    assert!(load_with_set(&[&non_loopback[..], &["cluster.plaintext=true"]].concat()).is_ok());
    let tls = ["cluster.tls.ca=ca.pem", "cluster.tls.cert=c.pem", "cluster.tls.key=k.pem"];
    assert!(load_with_set(&[&non_loopback[..], &tls].concat()).is_ok());
    let text = load_error_text(&[&non_loopback[..], &tls, &["cluster.plaintext=true"]].concat());
    assert!(text.contains("cluster.plaintext") && text.contains("contradicts cluster.tls"), "{text}");
    let text = load_error_text(&[&non_loopback[..], &tls[..2]].concat());
    assert!(text.contains("cluster.tls.key is not set") && text.contains("belong together"), "{text}");
}

#[test]
fn non_loopback_http_requires_token_or_opt_in() {
    let non_loopback = "http.bind=0.0.0.0:8080";
    let text = load_error_text(&[non_loopback]);
    assert!(
        text.contains("http.bind") && text.contains("set http.token, or http.allow_unauthenticated = true"),
        "{text}"
    );
    for token in ["http.allow_unauthenticated=true", "http.token=a", "http.viewer_token=a", "http.metrics_token=a"] {
        assert!(load_with_set(&[non_loopback, token]).is_ok(), "{token}");
    }
    let text = load_error_text(&["http.token=s3cret", "http.metrics_token=s3cret"]);
    assert!(text.contains("http.metrics_token") && text.contains("the same as http.token"), "{text}");
    assert!(!text.contains("s3cret"), "{text}");
}

#[test]
fn oidc_requires_https_client_id_session_key_and_roles() {
    let text = load_error_text(&["http.oidc.issuer=http://login.example.org", "http.oidc.session_key=short"]);
    for expected in [
        "http.oidc.issuer",
        "must begin with https://",
        "http.oidc.client_id is not set",
        "at least 32",
        "http.oidc.admins",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(
        load_error_text(&["http.oidc.issuer=https://login.example.org"]).contains("`openssl rand -hex 32` makes one")
    );
    let good = [
        "http.bind=0.0.0.0:8080",
        "http.oidc.issuer=http://localhost:5556/dex",
        "http.oidc.client_id=rollcall",
        "http.oidc.session_key=0123456789abcdef0123456789abcdef",
        "http.oidc.viewers=Plant 7, staff",
    ];
    assert_eq!(load_with_set(&good).unwrap().config.http.oidc.viewers, ["Plant 7", "staff"]);
    assert!(
        load_error_text(&["http.oidc.issuer=http://localhost@login.example.org"]).contains("must begin with https://")
    );
}

#[test]
fn named_listener_replaces_default_listener() {
    let effective = load_with_set(&["listeners.plant-7.bind=127.0.0.1:1884"]).unwrap();
    assert_eq!(effective.config.listeners.keys().collect::<Vec<_>>(), ["plant-7"]);
    assert_eq!(effective.config.listeners["plant-7"].max_qos, 2);
}

#[test]
fn the_printed_configuration_names_origins_and_hides_secrets() {
    let tokens = ["http.token=s3cret", "http.viewer_token=s3cret-too", "http.metrics_token=s3cret-as-well"];
    let effective = load_with_set(&[&tokens[..], &["limits.max_connections=100"]].concat()).unwrap();
    let text = effective.to_string();
    assert!(!text.contains("s3cret"), "{text}");
    assert!(!format!("{:?}", effective.config).contains("s3cret"));
    assert_eq!(text.matches("token is set, and secret").count(), 3, "{text}");
    let line = text.lines().find(|line| line.starts_with("max_connections = 100 ")).unwrap();
    assert!(line.ends_with("# --set"), "{line}");
}

#[test]
fn printed_configuration_includes_secrets_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let first = load_with_set(&["http.token=s3cret"]).unwrap();
    let read = |text: String| {
        EffectiveConfig::load(&write_config_file(&dir, &text)).unwrap().config.http.token.map(|token| token.to_string())
    };
    assert_eq!(read(first.to_string()), None);
    assert_eq!(read(format!("{first:#}")), Some("s3cret".to_owned()));
    let text = load_error_text(&["http.token=<redacted>"]);
    assert!(text.contains("http.token") && text.contains("but not <redacted>"), "{text}");
}

#[test]
fn printed_configuration_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let first =
        load_with_set(&["cluster.peers=a:7400,127.0.0.1:7400", "node.name=a", "listeners.tcp.keep_alive_grace=+5s"])
            .unwrap();
    let second = EffectiveConfig::load(&write_config_file(&dir, &first.to_string())).unwrap();
    assert_eq!(format!("{:?}", first.config), format!("{:?}", second.config));
}

#[test]
fn invalid_secret_is_redacted_in_error() {
    let text = load_error_text(&["http.token=my secret"]);
    assert!(text.contains("http.token") && !text.contains("my secret"), "{text}");
}

#[test]
fn configuration_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let expected = markdown_reference();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == expected,
        "docs/reference/configuration.md is stale: run UPDATE=1 cargo test -p rollcall-config"
    );
}

#[test]
fn common_keys_exist() {
    for (name, _) in reference::COMMON_KEYS {
        assert!(table::keys().any(|key| key.name == name), "there is no key {name}");
    }
}

#[test]
fn memory_for_messages_follows_the_nodes_memory_unless_it_is_set() {
    let message_memory_mib = |set: &[&str]| {
        let sources = ConfigSources { set: set.iter().map(ToString::to_string).collect(), ..ConfigSources::default() };
        EffectiveConfig::load(&sources).unwrap().config.inbox.max_memory >> 20
    };
    assert_eq!(message_memory_mib(&["node.max_memory=512MiB"]), 128);
    assert_eq!(message_memory_mib(&["node.max_memory=8GiB"]), 256);
    assert_eq!(message_memory_mib(&["node.max_memory=512MiB", "inbox.max_memory=256MiB"]), 256);
}
