//! The import report for Mosquitto's settings, and the errors for invalid ones.

use rollcall_testkit::access::BCRYPT_HASH;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::binary::workspace_root;
use rollcall_testkit::import::{LegacyHost, assert_contains_all, section_under};

const IMPORT_COMMAND: &str = "rollcall import mosquitto mosquitto.conf --root . --write out";

#[tokio::test]
async fn report_lists_every_line_and_no_secret() {
    let machine = LegacyHost::new();
    let lines = "per_listener_settings true\nmax_packet_size 30000000\nmax_queued_messages 5\nmax_queued_messages 0\n\
        sys_interval 99999\npersistent_client_expiration 2w\nclientid_prefixes a-\nnever_heard_of hunter2\n\
        listener 1883 127.0.0.1\nallow_anonymous true\n\
        listener 9001\nprotocol websockets\npassword_file /config/empty\nplugin /lib/ldap.so\nplugin_opt_key hunter2\n\
        listener 1884\nmount_point two/levels/\nlistener 1885\npassword_file /config/other\n\
        connection cloud\naddress cloud.example.org\nremote_username site\nremote_password hunter2\ntopic # both 1 \"\" site/7/";
    machine.write("mosquitto.conf", lines);
    machine.write("config/empty", "");
    machine.write("config/other", &format!("ann:{BCRYPT_HASH}"));
    machine.run(&format!("{IMPORT_COMMAND} --dry-run")).await;
    assert!(!machine.path("out").exists());
    let printed = machine.run(IMPORT_COMMAND).await;
    (1..=lines.lines().count())
        .for_each(|number| assert_contains_all(&printed, &[&format!("mosquitto.conf:{number} ")]));
    assert!(!printed.contains("hunter2"), "{printed}");
    assert_contains_all(section_under(&printed, "ALLOWS MORE"), &["clientid_prefixes"]);
    assert_contains_all(section_under(&printed, "LEFT OUT"), &["sys_interval", ":16 listener", "nobody can connect"]);
    let written = machine.read("out/rollcall.toml");
    assert_contains_all(
        &written,
        &["anonymous = false", "default = \"deny\"", "0.0.0.0:9001", "max_bytes = \"32MiB\""],
    );
    assert_contains_all(
        &written,
        &["[bridges.cloud]", "mqtt://cloud.example.org:1883", "# both 1 \"\" site/7/", "hunter2"],
    );
    assert_contains_all(&written, &["0.0.0.0:1885", "out/users-2", "anonymous = true"]);
    assert!(!written.contains(":1884"), "{written}");

    machine.write("out/rollcall.toml", "# edited");
    assert_contains_all(&machine.run_expecting_error(IMPORT_COMMAND).await, &["rollcall.toml exists"]);
    assert_eq!(machine.read("out/rollcall.toml"), "# edited");
}

#[tokio::test]
async fn go_auth_http_backend_is_imported() {
    let machine = LegacyHost::new();
    let options = [
        "backends http",
        "http_host auth.example.org",
        "http_port 80",
        "http_getuser_uri /user",
        "http_aclcheck_uri /acl",
        "http_params_mode form",
    ];
    machine.write("mosquitto.conf", &format!("auth_plugin /go-auth.so\nauth_opt_{}", options.join("\nauth_opt_")));
    machine.run(IMPORT_COMMAND).await;
    let expected = ["anonymous = false", "format = \"go-auth\"", "acl_url = \"http://auth.example.org:80/acl\""];
    assert_contains_all(&machine.read("out/rollcall.toml"), &expected);
}

#[tokio::test]
async fn every_documented_directive_has_a_report_row() {
    let path = workspace_root().join("docs/reference/import.md");
    let guide = std::fs::read_to_string(path).expect("failed to read the import reference");
    let table =
        guide.split("### Directives").nth(1).and_then(|rest| rest.split("\n#").next()).expect("section not found");
    let first_cells = table.lines().filter_map(|row| row.strip_prefix("| `")?.split(" | ").next());
    let directives: Vec<_> =
        first_cells.flat_map(|cell| cell.split(", ")).map(|name| name.trim_matches(['`', '*'])).collect();
    assert!(directives.len() > 120, "{directives:?}");
    let machine = LegacyHost::new();
    let mut understood = 0;
    for directive in &directives {
        let lines = format!("listener 1883\nconnection far\naddress far:1883\ntopic a\n{directive} 1");
        machine.write("mosquitto.conf", &lines);
        let output =
            machine.command("rollcall import mosquitto mosquitto.conf").output().await.expect("failed to run process");
        // The import may fail for a known directive, because `1` is not a file or a valid value for it.
        if output.status.success() {
            let printed = String::from_utf8_lossy(&output.stdout);
            assert_contains_all(&printed, &[&format!("mosquitto.conf:5 {directive}")]);
            assert!(!printed.contains("this is not a setting"), "{printed}");
            understood += 1;
        }
    }
    assert!(understood > 100, "{understood}");
}

#[tokio::test]
async fn real_world_bridge_settings_are_imported() {
    let machine = LegacyHost::new();
    let bridge = "connection far\naddress far:1883\ntopic # both \"\" \"\"\ntopic $SYS/broker/# OUT 1 \"\" site/ # a comment\n\
        bridge_outgoing_retain false\nnotification_topic state/far\nbridge_insecure true\nremote_password unused";
    machine.write("mosquitto.conf", bridge);
    assert_eq!(
        section_under(&machine.run(IMPORT_COMMAND).await, "LEFT OUT").matches("mosquitto.conf").count(),
        1,
        "only the password"
    );
    let expected = [
        "# both 0 \"\"",
        "$SYS/broker/# OUT 1 \"\" site/",
        "outgoing_retain = false",
        "notification_topic = \"state/far\"",
    ];
    assert_contains_all(&machine.read("out/rollcall.toml"), &expected);
}

#[tokio::test]
async fn http_port_moves_if_a_listener_uses_it() {
    let machine = LegacyHost::new();
    machine.write("mosquitto.conf", "listener 8080\nprotocol websockets\nlistener 8081 127.0.0.1");
    assert_contains_all(
        section_under(&machine.run(IMPORT_COMMAND).await, "DIFFERENT"),
        &["the port 8080 is in use, so write --url http://127.0.0.1:8082"],
    );
    assert_contains_all(&machine.read("out/rollcall.toml"), &["[http]\nbind = \"127.0.0.1:8082\""]);
}

#[tokio::test]
async fn unsupported_limit_is_listed_as_allowing_more() {
    for line in
        ["max_packet_size 100", "message_size_limit 512", "max_keepalive 60", "listener 1883\nmax_connections 0"]
    {
        let machine = LegacyHost::new();
        machine.write("mosquitto.conf", line);
        assert_contains_all(section_under(&machine.run(IMPORT_COMMAND).await, "ALLOWS MORE"), &["mosquitto.conf:"]);
    }
}

#[tokio::test]
async fn import_fails_if_node_could_not_start() {
    for (lines, expected) in [
        ("listener 8883\ncertfile one.crt\nkeyfile other.key", "does not belong to the certificate"),
        ("connection far\naddress far:8883\ntopic a\nbridge_cafile ca.pem\nbridge_certfile one.crt", "bridges.far"),
    ] {
        let machine = LegacyHost::new();
        let authority = TestCa::new(&machine.path(""), "ca");
        authority.issue("one");
        authority.issue("other");
        machine.write("mosquitto.conf", lines);
        assert_contains_all(&machine.run_expecting_error(IMPORT_COMMAND).await, &["before a node can start", expected]);
    }
}

#[tokio::test]
async fn invalid_input_is_reported_and_nothing_is_written() {
    let machine = LegacyHost::new();
    machine.write("wrong", "# a comment\nhunter2\n");
    for (lines, expected) in [
        ("\nallow_anonymous maybe", "mosquitto.conf: line 2: allow_anonymous needs true or false"),
        ("listener 70000", "line 1: listener needs a port"),
        ("ann:hunter2", "line 1: expected the name of a setting"),
        ("topic a out", "`connection NAME` before it"),
        ("acl_file /missing", "missing: No such file"),
        ("password_file wrong", "wrong: line 2"),
        ("persistence true\npersistence_file wrong", "not a database of Mosquitto"),
    ] {
        machine.write("mosquitto.conf", lines);
        let error = machine.run_expecting_error(IMPORT_COMMAND).await;
        assert!(error.contains(expected) && !error.contains("hunter2"), "{lines}: {error}");
        assert!(!machine.path("out").exists());
    }
}

#[tokio::test]
async fn databases_of_mosquitto_1_6_and_other_architectures_are_read() {
    let machine = LegacyHost::new();
    machine.write("mosquitto.conf", "persistence true");
    // After the length of the client id: nothing in format 5; port, length of the username and padding in format 6.
    for (format, more) in [(5, 0), (6, 4), (6, 8)] {
        let client = [&[0; 8][..], &[255; 4], &[0, 1, 0, 4], &vec![0; more], b"pump"].concat();
        let subscription = b"\0\0\0\0\0\x04\0\x03\x01\0\0\0pumpa/#";
        let chunk = |kind: u8, body: &[u8]| [&[0, 0, 0, kind, 0, 0, 0, body.len() as u8], body].concat();
        let header = b"\0\xB5\0mosquitto db\0\0\0\0\0\0\0".to_vec();
        let database = [header, vec![format], chunk(6, &client), chunk(5, subscription)].concat();
        std::fs::write(machine.path("mosquitto.db"), database).expect("failed to write file");
        assert_contains_all(&machine.run(IMPORT_COMMAND).await, &["sessions: 1, subscriptions: 1", "stop Mosquitto"]);
    }
}

#[tokio::test]
async fn mount_point_becomes_a_tenant_whose_listener_is_closed_if_rules_have_that_prefix() {
    for (access, is_closed) in [("", false), ("acl_file /config/acl", true)] {
        let machine = LegacyHost::new();
        machine.write("mosquitto.conf", &format!("allow_anonymous true\n{access}\nlistener 1883\nmount_point acme/"));
        machine.write("config/acl", "topic deny acme/secret\ntopic #");
        let printed = machine.run(IMPORT_COMMAND).await;
        assert_contains_all(&machine.read("out/rollcall.toml"), &["tenant = \"acme\""]);
        assert_eq!(printed.contains("refuses all clients"), is_closed, "{printed}");
    }
}
