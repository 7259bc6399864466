//! Settings and damaged exports of EMQX 5. `interop` imports an export with tables.

use std::fs;

use rollcall_tests::import::{Machine, assert_says, below, documented, free_address};

#[tokio::test]
async fn servers_and_tokens_are_taken_over_and_missing_rules_allow_nothing() {
    let machine = Machine::new();
    let sources = r#"authorization.sources = [
        {type = redis}, {type = http, url = "http://auth.example.org/acl"}, {type = file, rules = "{allow, all}."}]"#;
    machine.export_emqx("export", sources);
    let chain = r#"authentication = [
        {mechanism = jwt, secret = "aHVudGVyMg==", secret_base64_encoded = true, verify_claims {id = "${clientid}"}}
        {mechanism = password_based, backend = http, method = get, url = "http://auth.example.org/${clientid}"
         headers {authorization = "Basic hunter2"}, body {name = "${username}"}}]"#;
    machine.write("emqx.conf", chain);
    let printed = machine.run("rollcall import emqx emqx-export.tar.gz --with emqx.conf --write out").await;
    assert_says(below(&printed, "LEFT OUT"), &["denies everything in its place", "what it ignores is denied"]);
    assert!(!printed.contains("hunter2"), "{printed}");
    let expected = [
        "default = \"deny\"",
        "[\"jwt\", \"http\"]",
        "secret = \"hunter2\"",
        "client_id = \"id\"",
        "Basic ${token}",
        "name=${username}",
        "acl_url",
    ];
    assert_says(&machine.read("out/rollcall.toml"), &expected);
}

const WITH: &str = "rollcall import emqx emqx-export.tar.gz --with etc/emqx.conf --write out";

#[tokio::test]
async fn included_files_are_read_in_their_place() {
    let machine = Machine::new();
    machine.export_emqx("export", "");
    machine.write(
        "etc/emqx.conf",
        "include \"conf.d/mqtt.conf\"\nmqtt { include required(\"/gone/qos.conf\") }\ninclude \"optional.conf\"",
    );
    machine.write("etc/conf.d/mqtt.conf", "mqtt.max_clientid_len = 77");
    assert_says(&machine.error(WITH).await, &["include /gone/qos.conf", "add it with --with"]);
    machine.write("copy/qos.conf", "max_qos_allowed = 1");
    let printed = machine.run(&format!("{WITH} --with copy/qos.conf")).await;
    assert_says(below(&printed, "ALLOWS MORE"), &["include optional.conf"]);
    assert_says(&machine.read("out/rollcall.toml"), &["client_id_max_length = 77", "max_qos = 1"]);
    machine.write("etc/conf.d/mqtt.conf", "include \"../emqx.conf\"");
    assert_says(&machine.error(WITH).await, &["include each other"]);
}

#[tokio::test]
async fn an_authenticator_whose_refusals_are_lost_is_listed_as_allowing_more() {
    let machine = Machine::new();
    machine.export_emqx("export", "");
    let chain = r#"authentication = [
        {mechanism = cinfo, checks = [{is_match = "str_eq(username, 'root')", result = deny}]}
        {mechanism = password_based, backend = redis}
        {mechanism = password_based, backend = built_in_database}
        {mechanism = password_based, backend = ldap}]"#;
    machine.write("etc/emqx.conf", chain);
    let printed = machine.run(WITH).await;
    let wider = below(&printed, "ALLOWS MORE");
    assert_says(wider, &["cinfo", "redis"]);
    assert!(!wider.contains("ldap"), "{wider}");
}

#[tokio::test]
async fn a_template_is_only_taken_over_if_a_node_starts_with_it() {
    for (placeholder, heading) in [("cert_subject", "DIFFERENT"), ("cert_pem", "LEFT OUT")] {
        let machine = Machine::new();
        machine.export_emqx("export", "");
        let server = format!(r#"backend = http, url = "http://127.0.0.1:9/", body.who = "${{{placeholder}}}""#);
        machine.write(
            "etc/emqx.conf",
            &format!(
                "listeners.ws.default.enable = false\nauthentication = [{{mechanism = password_based, {server}}}]"
            ),
        );
        assert_says(below(&machine.run(WITH).await, heading), &[placeholder]);
        machine.start_in_place(&[&format!("listeners.tcp.bind={}", free_address())]).await;
    }
}

#[tokio::test]
async fn a_damaged_export_is_named_and_nothing_is_written() {
    let machine = Machine::new();
    let [import, _] = documented("emqx");
    machine.write("export/mnesia/emqx_banned", "\x01\x02\x03\x04cXM\x0b\x7f\0\0\0bWLA");
    for (settings, expected) in [
        ("a = 1\nb = }", "cluster.hocon in emqx-export.tar.gz: line 2"),
        (&format!("a = {}", "[".repeat(100_000)), "too many levels"),
        (r#"authorization.sources = [{type = file, rules = "\n{deny, all"}]"#, "line 2: this is not a rule"),
        ("", "mnesia/emqx_banned in emqx-export.tar.gz"),
    ] {
        machine.export_emqx("export", settings);
        assert_says(&machine.error(&import).await, &[expected]);
    }
    let archive = machine.path("emqx-export.tar.gz");
    let whole = fs::read(&archive).expect("the archive");
    fs::write(&archive, &whole[..whole.len() - 5]).expect("the archive is truncated");
    assert_says(&machine.error(&import).await, &["not a complete .tar.gz"]);
    assert!(!machine.path("etc").exists());
}
