//! Importing EMQX's listener options, MQTT settings and limits: each is translated, or reported with its effect.

use rollcall_testkit::import::{LegacyHost, assert_contains_all, section_under};

const SCHEMA_KEYS: &str = include_str!("emqx_schema_keys.txt");
const ALLOWS_MORE: &str = "ALLOWS MORE";
/// The report's words for a key without a decision.
const UNDECIDED: [&str; 2] = ["unknown to the import", "there is no setting for"];
const ZONE_SECTIONS: [&str; 8] = [
    "mqtt",
    "stats",
    "flapping_detect",
    "force_shutdown",
    "conn_congestion",
    "force_gc",
    "overload_protection",
    "durable_sessions",
];

const CERTIFICATE: &str = r#""-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n""#;
/// The keys for which an arbitrary value would keep the import from reading others, each with a usable value.
const USABLE_VALUES: [(&str, &str); 8] = [
    (".zone", "plant"),
    (".mountpoint", "acme/"),
    (".access_rules", r#"["allow all"]"#),
    (".authentication", "[]"),
    (".certfile", CERTIFICATE),
    (".keyfile", CERTIFICATE),
    (".verify", "verify_peer"),
    (".cache.excludes", "[]"),
];

struct EmqxImport {
    /// The report, with each row on one line and single spaces between its words.
    report: String,
    /// The written `rollcall.toml`.
    config: String,
}

impl EmqxImport {
    /// Imports `settings`, which also checks that a node accepts the result. The listeners are `tcp` and `ws`.
    async fn run(settings: &str) -> Self {
        Self::run_for_version("5.8.6", settings).await
    }

    async fn run_for_version(version: &str, settings: &str) -> Self {
        let machine = LegacyHost::new();
        machine.export_emqx_version("export", version, settings);
        let report = join_rows(&machine.run("rollcall import emqx emqx-export.tar.gz --write out").await);
        Self { report, config: machine.read("out/rollcall.toml") }
    }

    /// Asserts the value of each key. An empty one stands for a key that is not set.
    #[track_caller]
    fn assert_settings(&self, expected: &[(&str, &str)]) {
        for (key, expected) in expected {
            let (section, name) = key.rsplit_once('.').expect("the key has no section");
            let mut lines = section_under(&self.config, &format!("[{section}]")).lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(" = ")).unwrap_or_default();
            assert_eq!(value.trim_matches('"'), *expected, "{key}\n{}", self.report);
        }
    }

    #[track_caller]
    fn assert_reported(&self, heading: &str, parts: &[&str]) {
        assert_contains_all(section_under(&self.report, heading), parts);
    }
}

fn join_rows(report: &str) -> String {
    let lines = report.replace("\n   ", " ");
    lines.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

/// Returns whether `row` is about `key`, or is about one of its sections and lists it.
fn row_names_key(row: &str, key: &str) -> bool {
    let mut words = row.split(' ').map(|word| word.trim_end_matches([',', ':', '…', '.']));
    let Some(rest) = words.next().and_then(|subject| key.strip_prefix(subject)) else { return false };
    let rest = format!("{}.", rest.trim_start_matches('.'));
    rest == "." || words.any(|word| rest.starts_with(&format!("{word}.")))
}

/// Imports all `keys` together, and returns those that have no decision, or no row in the report.
async fn keys_without_decision(keys: &[String]) -> Vec<&String> {
    let usable_value = |key: &str| USABLE_VALUES.iter().find(|(end, _)| key.ends_with(end)).map(|(_, value)| *value);
    let lines = keys.iter().map(|key| match usable_value(key) {
        None if key.ends_with(".cacertfile") => format!("{key} = {CERTIFICATE}\n"),
        value => format!("{key} = {}\n", value.unwrap_or("7")),
    });
    let machine = LegacyHost::new();
    machine.export_emqx("export", &lines.collect::<String>());
    let report = join_rows(&machine.run("rollcall import emqx emqx-export.tar.gz --dry-run").await);
    let rows = report.lines().filter(|row| row.split(' ').nth(1) != Some("(default)"));
    let (undecided, decided): (Vec<_>, Vec<_>) = rows.partition(|row| UNDECIDED.iter().any(|text| row.contains(text)));
    let has_decision = |key: &str| {
        // A QUIC listener is left out as a whole.
        let subject = if key.starts_with("listeners.quic.") { "listeners.quic.test" } else { key };
        let has_row = usable_value(key).is_some() || decided.iter().any(|row| row_names_key(row, subject));
        has_row && !undecided.iter().any(|row| row_names_key(row, key))
    };
    keys.iter().filter(|key| !has_decision(key)).collect()
}

#[tokio::test]
async fn every_key_of_the_emqx_schema_has_a_decision() {
    let names = SCHEMA_KEYS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let keys: Vec<_> = names.map(|name| name.replace("TYPE", "wss").replace("NAME", "test")).collect();
    assert!(keys.len() > 300, "{keys:?}");
    assert_eq!(keys_without_decision(&keys).await, [""; 0]);

    let is_in_zone = |key: &str| ZONE_SECTIONS.iter().any(|section| key.split('.').next() == Some(section));
    let move_to_zone = |key: &String| if is_in_zone(key) { format!("zones.plant.{key}") } else { key.clone() };
    let with_zone: Vec<_> = keys.iter().map(move_to_zone).collect();
    assert_eq!(keys_without_decision(&with_zone).await, [""; 0]);

    let unknown = ["mqtt.max_unheard_of".to_owned()];
    assert_eq!(keys_without_decision(&unknown).await, ["mqtt.max_unheard_of"]);
}

#[tokio::test]
async fn rates_become_rates_per_second_and_rounding_up_allows_more() {
    let import = EmqxImport::run(
        r#"listeners.tcp.default { messages_rate = "100/10s", bytes_rate = "500MB/10s", max_conn_rate = "600/m" }
        listeners.ws.default { messages_rate = "20/m", bytes_rate = "100/s", max_conn_rate = infinity }
        mqtt.limiter { messages_rate = "5/100ms", max_conn_rate = 100 }
        limiter.bytes_in.rate = "1gb/1S""#,
    )
    .await;
    import.assert_settings(&[
        ("listeners.tcp.client_publish_rate", "10"),
        ("listeners.tcp.client_publish_byte_rate", "50MiB"),
        ("listeners.tcp.connect_rate", "10"),
        ("listeners.ws.client_publish_rate", "1"),
        ("listeners.ws.client_publish_byte_rate", "1KiB"),
        ("listeners.ws.connect_rate", ""),
        ("node.publish_rate", "50"),
        ("node.connect_rate", "100"),
        ("node.publish_byte_rate", "1GiB"),
    ]);
    import.assert_reported(ALLOWS_MORE, &["ws.default.messages_rate", "ws.default.bytes_rate"]);
    assert!(!section_under(&import.report, ALLOWS_MORE).contains("tcp.default"), "{}", import.report);
}

#[tokio::test]
async fn older_limiter_keys_apply_unless_a_short_name_replaces_them() {
    let import = EmqxImport::run(
        r#"listeners.tcp.default.limiter { client.message_in.rate = "3/s", messages { rate = "90/s", burst = 500 } }
        listeners.ws.default { messages_rate = "7/s", limiter.client.messages.rate = "3/s" }"#,
    )
    .await;
    import.assert_settings(&[
        ("listeners.tcp.client_publish_rate", "3"),
        ("listeners.tcp.publish_rate", "90"),
        ("listeners.ws.client_publish_rate", "7"),
    ]);
    import.assert_reported(ALLOWS_MORE, &["limiter.messages.burst"]);
}

#[tokio::test]
async fn order_in_shared_subscriptions_and_keep_alives_are_kept() {
    let import = EmqxImport::run(
        "mqtt { shared_subscription_strategy = hash_clientid, keepalive_multiplier = 2.5, server_keepalive = 45 }",
    )
    .await;
    import.assert_settings(&[
        ("shared.strategy", "client"),
        ("listeners.tcp.keep_alive_grace", "2.5x"),
        ("listeners.tcp.keep_alive_min", "45s"),
        ("listeners.tcp.keep_alive_max", "45s"),
    ]);
    let import = EmqxImport::run("mqtt { keepalive_multiplier = 1.5, keepalive_backoff = 1.5 }").await;
    import.assert_settings(&[("listeners.tcp.keep_alive_grace", "3x")]);
}

#[tokio::test]
async fn zone_overrides_settings_for_its_listeners_only() {
    let zone = r#"mqtt { max_qos_allowed = 1, server_keepalive = 45, max_inflight = 20 }
        zones.plant.mqtt { max_qos_allowed = 0, server_keepalive = disabled, max_inflight = 5 }
        zones.plant.mqtt.limiter.messages_rate = "30/s"
        zones.unused.mqtt.max_packet_size = 1KB
        listeners.ws.default.zone = plant"#;
    let import = EmqxImport::run(zone).await;
    import.assert_settings(&[
        ("listeners.tcp.max_qos", "1"),
        ("listeners.tcp.keep_alive_max", "45s"),
        ("listeners.ws.max_qos", "0"),
        ("listeners.ws.keep_alive_max", ""),
        ("listeners.ws.publish_rate", "30"),
        ("node.publish_rate", ""),
        ("session.max_inflight", "20"),
    ]);
    import.assert_reported(ALLOWS_MORE, &["zones.plant.mqtt.max_inflight", "zones.unused"]);
    let import = EmqxImport::run(&format!("{zone}\nlisteners.tcp.default.zone = plant")).await;
    import.assert_settings(&[("session.max_inflight", "5"), ("node.publish_rate", "30")]);
}

#[tokio::test]
async fn limit_out_of_range_becomes_the_nearest_valid_one() {
    let import = EmqxImport::run(
        "mqtt { max_subscriptions = infinity, max_mqueue_len = 0, max_inflight = 65535, idle_timeout = 1h30m }
        mqtt { max_packet_size = 100, keepalive_multiplier = 50, max_awaiting_rel = infinity }
        listeners.tcp.default { max_connections = infinity, tcp_options.keepalive = \"72000,30,5\" }
        sys_topics.sys_msg_interval = 1d
        delayed.max_delayed_messages = 0
        retainer.backend.max_retained_messages = 500",
    )
    .await;
    import.assert_settings(&[
        ("listeners.tcp.max_subscriptions", "100000"),
        ("listeners.tcp.max_packet_size", "1KiB"),
        ("inbox.max_messages", "10000000"),
        ("session.connect_timeout", "10m"),
        ("retained.max_messages", "10000"),
    ]);
    import.assert_reported(ALLOWS_MORE, &["mqtt.max_packet_size", "retainer.backend.max_retained_messages"]);
    assert!(!import.report.contains("is not valid for"), "{}", import.report);
}

#[tokio::test]
async fn unreadable_values_and_unknown_keys_allow_more_and_are_not_shown() {
    let import = EmqxImport::run(
        r#"listeners.tcp.default { messages_rate = "5/hunter2", max_connections = [1], enable_authn = hunter2 }
        listeners.ws.default { bytes_rate = "1MB/0s", novel_limit = hunter2 }
        mqtt { max_packet_size = { a = hunter2 }, shared_subscription_strategy = hunter2 }
        novel_section.key = hunter2"#,
    )
    .await;
    let unreadable = ["messages_rate", "max_connections", "enable_authn", "bytes_rate", "packet_size", "strategy"];
    for key in unreadable {
        import.assert_reported(ALLOWS_MORE, &[&format!("{key} its value cannot be read")]);
    }
    import.assert_reported(ALLOWS_MORE, &["novel_limit", "novel_section"]);
    assert!(!import.report.contains("hunter2"), "{}", import.report);
}

#[tokio::test]
async fn differing_default_is_reported_until_it_is_set() {
    let import = EmqxImport::run("").await;
    import.assert_reported("DIFFERENT", &["mqtt.mqueue_store_qos0 (default)", "QoS 0"]);
    import.assert_reported(ALLOWS_MORE, &["mqtt.max_inflight (default)", "mqtt.session_expiry_interval (default)"]);
    let import =
        EmqxImport::run("mqtt.mqueue_store_qos0 = false\nflapping_detect { enable = false, max_count = 3 }").await;
    import.assert_reported("TAKEN OVER", &["mqtt.mqueue_store_qos0", "flapping_detect.max_count"]);
    assert!(!import.report.contains("QoS 0"), "{}", import.report);
}

#[tokio::test]
async fn delayed_publishing_and_queue_subscriptions_are_on_unless_emqx_has_them_off() {
    let import = EmqxImport::run("delayed.max_delayed_messages = 5000").await;
    import.assert_settings(&[
        ("listeners.tcp.delayed_publishing", "true"),
        ("listeners.ws.queue_subscriptions", "true"),
        ("delayed.max_messages", "5000"),
    ]);
    import.assert_reported("LEFT OUT", &["those that wait in EMQX are not carried over"]);
    let import = EmqxImport::run("delayed.enable = false\nmqtt.shared_subscription = false").await;
    import.assert_settings(&[
        ("listeners.tcp.delayed_publishing", "false"),
        ("listeners.ws.queue_subscriptions", "false"),
    ]);
    import.assert_reported(ALLOWS_MORE, &["mqtt.shared_subscription"]);
}

#[tokio::test]
async fn rule_topics_that_never_matched_in_emqx_do_not_take_effect() {
    let rules = r#"{allow, all, all, [\"$delayed/#\"]}.\n{deny, all, subscribe, [{eq, \"$queue/a\"}]}."#;
    let import = EmqxImport::run(&format!(r#"authorization.sources = [{{type = file, rules = "{rules}"}}]"#)).await;
    import.assert_reported("LEFT OUT", &["$delayed/# has never matched", "$queue/a has never matched"]);
    import.assert_reported("TAKEN OVER", &["(file) policies: 0"]);
}

#[tokio::test]
async fn limit_that_listeners_share_takes_the_largest_value_in_effect() {
    let import = EmqxImport::run(
        "mqtt { max_mqueue_len = 1000, max_topic_alias = 10, max_inflight = 20, idle_timeout = 5s }
        zones.backend.mqtt { max_mqueue_len = 100000, max_topic_alias = 500, max_inflight = 200, idle_timeout = 2m }
        zones.backend.mqtt.max_awaiting_rel = infinity
        zones.unused.mqtt.max_inflight = 9000
        listeners.ws.default.zone = backend",
    )
    .await;
    import.assert_settings(&[
        ("inbox.max_messages", "100200"),
        ("session.topic_alias_maximum", "500"),
        ("session.max_inflight", "200"),
        ("session.connect_timeout", "2m"),
        ("session.receive_maximum", "65535"),
    ]);
    for subject in ["max_mqueue_len", "max_topic_alias", "max_inflight", "idle_timeout", "max_awaiting_rel (default)"] {
        import.assert_reported(ALLOWS_MORE, &[&format!("mqtt.{subject} raised for the listeners tcp:")]);
    }
    assert!(!import.report.contains("for the listeners ws"), "{}", import.report);

    let import = EmqxImport::run("zones.small.mqtt.max_mqueue_len = 10\nlisteners.ws.default.zone = small").await;
    import.assert_settings(&[("inbox.max_messages", "10000")]);
    import.assert_reported(ALLOWS_MORE, &["zones.small.mqtt.max_mqueue_len", "it is not lowered"]);

    let import = EmqxImport::run("mqtt.max_inflight = 500\nzones.default.mqtt.max_inflight = 5").await;
    import.assert_settings(&[("session.max_inflight", "5")]);
}

#[tokio::test]
async fn queue_gets_room_for_the_messages_that_emqx_kept() {
    for (settings, max_messages, max_bytes, effect) in [
        ("", "", "65MiB", "average more than 66044 bytes. Raise inbox.max_bytes"),
        ("mqtt.max_mqueue_len = 100000", "100032", "1GiB", "average more than 10733 bytes"),
        ("mqtt.max_mqueue_len = 0", "10000000", "1GiB", "average more than 107 bytes"),
        ("mqtt { max_inflight = 10000, max_packet_size = 1KB }", "11000", "11MiB", "largest packets fits"),
        ("mqtt { max_mqueue_len = 10, max_packet_size = 1KB }", "10000", "4MiB", "largest packets fits"),
        ("mqtt.max_packet_size = 200MB", "", "200MiB", "average more than 203212 bytes"),
    ] {
        let import = EmqxImport::run(settings).await;
        import.assert_settings(&[("inbox.max_messages", max_messages), ("inbox.max_bytes", max_bytes)]);
        import.assert_reported("DIFFERENT", &[effect]);
    }
}

#[tokio::test]
async fn no_policy_for_everybody_hides_the_rules_of_a_login() {
    let login = r#"authentication = [{ mechanism = password_based, backend = http, method = post, url = "http://127.0.0.1:1/login" }]"#;
    for (authorization, default) in [
        ("no_match = allow, sources = []", "allow"),
        ("no_match = deny, sources = []", "deny"),
        (r##"no_match = allow, sources = [{ type = file, rules = "{deny, all, all, [\"#\"]}." }]"##, "deny"),
        (
            r##"no_match = allow, sources = [{ type = file, rules = "{deny, all, all, [\"#\"]}. {deny, all}." }]"##,
            "deny",
        ),
        (r#"no_match = allow, sources = [{ type = file, rules = "{deny, all}." }]"#, "deny"),
        (r#"no_match = deny, sources = [{ type = file, rules = "{allow, all}." }, { type = ldap }]"#, "allow"),
    ] {
        let import = EmqxImport::run(&format!("{login}\nauthorization {{ {authorization} }}")).await;
        import.assert_settings(&[("access.default", default)]);
        assert!(!import.report.contains("by the policy"), "{}", import.report);
        assert!(!import.report.contains("EMQX checked its acl first"), "{}", import.report);
        import.assert_reported("DIFFERENT", &["keeps clients from reading who connects"]);
        import.assert_reported(ALLOWS_MORE, &["a rule for # now also allows or denies the topics that begin with $"]);
    }
}

#[tokio::test]
async fn rule_that_decides_other_topics_with_a_dollar_than_before_is_reported() {
    let login = r#"authentication = [{ mechanism = password_based, backend = http, method = post, url = "http://127.0.0.1:1/login" }]"#;
    for (version, login, rule, section, effect) in [
        (
            "5.8.1",
            "",
            r#"{deny, all, all, [\"+/fw\"]}."#,
            ALLOWS_MORE,
            "+/fw no longer matches topics that begin with $",
        ),
        ("5.8.6", "", "{deny, all}.", "DIFFERENT", "it now also denies the topics that begin with $"),
        ("5.8.6", login, "{allow, all}.", ALLOWS_MORE, "also decides the topics that begin with $"),
    ] {
        let settings = format!("{login}\nauthorization.sources = [{{ type = file, rules = \"{rule}\" }}]");
        EmqxImport::run_for_version(version, &settings).await.assert_reported(section, &[effect]);
        let report = EmqxImport::run_for_version("5.8.9", &settings).await.report;
        assert!(!report.contains(effect), "{report}");
    }
}

#[tokio::test]
async fn delayed_topics_that_only_emqx_accepts_are_reported() {
    let effects = ["will has a $delayed/ topic cannot connect", "$delayed/UNIX_TIME/… is refused"];
    EmqxImport::run("").await.assert_reported("DIFFERENT", &effects);
    let import = EmqxImport::run("delayed.enable = false").await;
    assert!(!import.report.contains("UNIX_TIME"), "{}", import.report);
}

#[tokio::test]
async fn every_connect_rate_is_reported_as_refusing_clients() {
    for key in [
        "listeners.tcp.default.max_conn_rate",
        "listeners.tcp.default.limiter.connection.rate",
        "limiter.max_conn_rate",
        "limiter.connection.rate",
        "mqtt.limiter.max_conn_rate",
        "zones.plant.mqtt.limiter.max_conn_rate",
    ] {
        let import = EmqxImport::run(&format!("{key} = 10\nlisteners.ws.default.zone = plant")).await;
        import.assert_reported("DIFFERENT", &[key, "connect_rate = 10: clients above this rate are refused"]);
    }
}

#[tokio::test]
async fn setting_allows_more_only_if_it_was_in_effect_on_a_listener() {
    for (settings, subject, was_in_effect) in [
        ("flapping_detect.max_count = 3", "flapping_detect.max_count", false),
        ("flapping_detect.max_count = 3, zones.default.flapping_detect.enable = true", "max_count", true),
        ("flapping_detect.enable = true, zones.default.flapping_detect.max_count = 3", "max_count", true),
        ("force_shutdown.max_heap_size = 1MB", "max_heap_size", true),
        ("force_shutdown.enable = false, zones.default.force_shutdown.max_heap_size = 1MB", "max_heap_size", false),
        ("listeners.ws.default.websocket.check_origins = a", "check_origins", false),
        ("mqtt.wildcard_subscription = false, zones.default.mqtt.wildcard_subscription = true", "wildcard", false),
        (
            "mqtt.wildcard_subscription = false, zones.a.mqtt.wildcard_subscription = true, listeners.ws.default.zone = a",
            "wildcard",
            true,
        ),
    ] {
        let report = EmqxImport::run(settings).await.report;
        assert_eq!(section_under(&report, ALLOWS_MORE).contains(subject), was_in_effect, "{settings}\n{report}");
    }
}

#[tokio::test]
async fn name_from_certificate_is_reported_if_no_listener_asks_for_one() {
    for section in ["mqtt", "zones.default.mqtt", "listeners.tcp.default"] {
        let import = EmqxImport::run(&format!("{section}.peer_cert_as_username = cn")).await;
        import.assert_reported("LEFT OUT", &[&format!("{section}.peer_cert_as_username it applies to no listener")]);
    }
}

#[tokio::test]
async fn rule_for_a_share_group_is_left_out() {
    for action in ["subscribe", "publish", "all"] {
        let rules = format!(r#"{{deny, all, {action}, [\"$share/#\", {{eq, \"$share/g/a\"}}]}}."#);
        let import = EmqxImport::run(&format!(r#"authorization.sources = [{{type = file, rules = "{rules}"}}]"#)).await;
        import.assert_reported("TAKEN OVER", &["(file) policies: 0"]);
        if action != "publish" {
            import.assert_reported("LEFT OUT", &["$share/# has never matched", "$share/g/a has never matched"]);
        }
        if action != "subscribe" {
            import.assert_reported(ALLOWS_MORE, &["cannot name $share/# as the topic of a publish"]);
        }
    }
}
