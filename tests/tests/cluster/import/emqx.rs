//! Settings and damaged exports of EMQX 5. `interop` imports an export with tables.

use std::fs;

use rollcall_tests::import::{Machine, assert_says, below, documented};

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

#[tokio::test]
async fn a_damaged_export_is_named_and_nothing_is_written() {
    let (machine, [import, _]) = (Machine::new(), documented("emqx"));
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
