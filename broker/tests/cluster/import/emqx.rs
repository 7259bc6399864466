//! Importing EMQX 5 settings, and corrupt exports. `interop` imports an export with tables.

use std::fs;

use rollcall_testkit::import::{LegacyHost, assert_contains_all, documented_commands, free_address, section_under};

#[tokio::test]
async fn http_and_jwt_backends_are_imported_and_unsupported_rules_deny() {
    let machine = LegacyHost::new();
    let sources = r#"authorization.sources = [
        {type = redis}, {type = http, url = "http://auth.example.org/acl"}, {type = file, rules = "{allow, all}."}]"#;
    machine.export_emqx("export", sources);
    let chain = r#"authentication = [
        {mechanism = jwt, secret = "aHVudGVyMg==", secret_base64_encoded = true, verify_claims {id = "${clientid}"}}
        {mechanism = password_based, backend = http, method = get, url = "http://auth.example.org/${clientid}"
         headers {authorization = "Basic hunter2"}, body {name = "${username}"}}]"#;
    machine.write("emqx.conf", chain);
    let printed = machine.run("rollcall import emqx emqx-export.tar.gz --with emqx.conf --write out").await;
    assert_contains_all(
        section_under(&printed, "LEFT OUT"),
        &["denies everything in its place", "what it ignores is denied"],
    );
    assert!(!printed.contains("hunter2"), "{printed}");
    let expected = [
        "default = \"deny\"",
        "[\"jwt\", \"http\"]",
        "secret = \"hunter2\"",
        "client_id_claim = \"id\"",
        "Basic ${token}",
        "name=${username}",
        "acl_url",
    ];
    assert_contains_all(&machine.read("out/rollcall.toml"), &expected);
}

const IMPORT_COMMAND: &str = "rollcall import emqx emqx-export.tar.gz --with etc/emqx.conf --write out";

#[tokio::test]
async fn included_files_are_read_in_place() {
    let machine = LegacyHost::new();
    machine.export_emqx("export", "");
    machine.write(
        "etc/emqx.conf",
        "include \"conf.d/mqtt.conf\"\nmqtt { include required(\"/gone/qos.conf\") }\ninclude \"optional.conf\"",
    );
    machine.write("etc/conf.d/mqtt.conf", "mqtt.max_clientid_len = 77");
    assert_contains_all(
        &machine.run_expecting_error(IMPORT_COMMAND).await,
        &["include /gone/qos.conf", "add it with --with"],
    );
    machine.write("copy/qos.conf", "max_qos_allowed = 1");
    let printed = machine.run(&format!("{IMPORT_COMMAND} --with copy/qos.conf")).await;
    assert_contains_all(section_under(&printed, "ALLOWS MORE"), &["include optional.conf"]);
    assert_contains_all(&machine.read("out/rollcall.toml"), &["client_id_max_length = 77", "max_qos = 1"]);
    machine.write("etc/conf.d/mqtt.conf", "include \"../emqx.conf\"");
    assert_contains_all(&machine.run_expecting_error(IMPORT_COMMAND).await, &["include each other"]);
}

#[tokio::test]
async fn skipped_authenticator_that_could_deny_is_listed_as_allowing_more() {
    let machine = LegacyHost::new();
    machine.export_emqx("export", "");
    let chain = r#"authentication = [
        {mechanism = cinfo, checks = [{is_match = "str_eq(username, 'root')", result = deny}]}
        {mechanism = password_based, backend = redis}
        {mechanism = password_based, backend = built_in_database}
        {mechanism = password_based, backend = ldap}]"#;
    machine.write("etc/emqx.conf", chain);
    let printed = machine.run(IMPORT_COMMAND).await;
    let allows_more = section_under(&printed, "ALLOWS MORE");
    assert_contains_all(allows_more, &["cinfo", "redis"]);
    assert!(!allows_more.contains("ldap"), "{allows_more}");
}

#[tokio::test]
async fn template_is_imported_only_if_node_can_start_with_it() {
    for (placeholder, heading) in [("cert_subject", "DIFFERENT"), ("cert_pem", "LEFT OUT")] {
        let machine = LegacyHost::new();
        machine.export_emqx("export", "");
        let server = format!(r#"backend = http, url = "http://127.0.0.1:9/", body.who = "${{{placeholder}}}""#);
        machine.write(
            "etc/emqx.conf",
            &format!(
                "listeners.ws.default.enable = false\nauthentication = [{{mechanism = password_based, {server}}}]"
            ),
        );
        assert_contains_all(section_under(&machine.run(IMPORT_COMMAND).await, heading), &[placeholder]);
        machine.start_in_place(&[&format!("listeners.tcp.bind={}", free_address())]).await;
    }
}

#[tokio::test]
async fn corrupt_export_is_reported_and_nothing_is_written() {
    let machine = LegacyHost::new();
    let [import, _] = documented_commands("emqx");
    machine.write("export/mnesia/emqx_banned", "\x01\x02\x03\x04cXM\x0b\x7f\0\0\0bWLA");
    for (settings, expected) in [
        ("a = 1\nb = }", "cluster.hocon in emqx-export.tar.gz: line 2"),
        (&format!("a = {}", "[".repeat(100_000)), "too many levels"),
        (r#"authorization.sources = [{type = file, rules = "\n{deny, all"}]"#, "line 2: this is not a rule"),
        ("", "mnesia/emqx_banned in emqx-export.tar.gz"),
    ] {
        machine.export_emqx("export", settings);
        assert_contains_all(&machine.run_expecting_error(&import).await, &[expected]);
    }
    let archive = machine.path("emqx-export.tar.gz");
    let whole = fs::read(&archive).expect("failed to read archive");
    fs::write(&archive, &whole[..whole.len() - 5]).expect("failed to truncate archive");
    assert_contains_all(&machine.run_expecting_error(&import).await, &["not a complete .tar.gz"]);
    assert!(!machine.path("etc").exists());
}
