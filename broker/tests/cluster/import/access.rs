//! Authentication and authorization on a node that runs with an imported configuration.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::pbkdf2::{PBKDF2_HMAC_SHA512, derive};
use rollcall_proto::packet::QoS::AtMostOnce;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, may_publish, user_options};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::http::spawn_http_server;
use rollcall_testkit::import::{LegacyHost, assert_contains_all, can_connect, free_address, section_under};
use rollcall_testkit::tunnel;
use serde_json::{Value, json};

const IMPORT_COMMAND: &str = "rollcall import mosquitto mosquitto.conf --write out";

/// Returns [`PASSWORD`] as the `pw` tool of mosquitto-go-auth hashes it.
fn go_auth_hash() -> String {
    let mut hash = [0; 64];
    derive(
        PBKDF2_HMAC_SHA512,
        NonZeroU32::new(100).expect("value is not zero"),
        b"sixteen bytes...",
        PASSWORD.as_bytes(),
        &mut hash,
    );
    format!("PBKDF2$sha512$100${}${}", BASE64_STANDARD.encode("sixteen bytes..."), BASE64_STANDARD.encode(hash))
}

#[tokio::test]
async fn anonymous_listener_stays_open_beside_password_listener() {
    let machine = LegacyHost::new();
    let open = free_address();
    let guarded = free_address();
    machine.write("passwords", &format!("ann:{BCRYPT_HASH}"));
    let listeners = [(open, "allow_anonymous true"), (guarded, "allow_anonymous false\npassword_file passwords")];
    let listeners = listeners.map(|(address, lines)| format!("listener {} 127.0.0.1\n{lines}\n", address.port()));
    machine.write("mosquitto.conf", &format!("per_listener_settings true\n{}", listeners.concat()));
    machine.run(IMPORT_COMMAND).await;
    let _node = machine.start_in_place(&[]).await;
    for (options, at_open, at_guarded) in [
        (ClientOptions::v5("c"), true, false),
        (user_options("ann"), true, true),
        (ClientOptions::v5("c").credentials("ann", "wrong"), true, false),
    ] {
        assert_eq!([can_connect(open, &options).await, can_connect(guarded, &options).await], [at_open, at_guarded]);
    }
}

#[tokio::test]
async fn imported_websocket_listener_accepts_any_path() {
    let machine = LegacyHost::new();
    let address = free_address();
    machine.write(
        "mosquitto.conf",
        &format!("allow_anonymous true\nlistener {} 127.0.0.1\nprotocol websockets", address.port()),
    );
    machine.run(IMPORT_COMMAND).await;
    for (settings, accepted) in
        [(&[][..], &["/", "/mqtt", "/mqtt/", "/ws"][..]), (&["listeners.ws.path=/mqtt"], &["/mqtt", "/mqtt/"])]
    {
        let _node = machine.start_in_place(settings).await;
        for path in ["/", "/mqtt", "/mqtt/", "/ws"] {
            let tunnel = tunnel::websocket(address, path, None).await;
            assert_eq!(can_connect(tunnel, &ClientOptions::v5("c")).await, accepted.contains(&path), "{path}");
        }
    }
}

#[tokio::test]
async fn users_of_both_go_auth_backends_can_connect() {
    let login = post(async |Json(body): Json<Value>| {
        if body["username"] == "web" && body["password"] == PASSWORD {
            StatusCode::OK
        } else {
            StatusCode::UNAUTHORIZED
        }
    });
    let server = spawn_http_server(Router::new().route("/login", login).route("/acl", post(async || ()))).await;
    let machine = LegacyHost::new();
    let address = free_address();
    machine.write("pw", &format!("local:{}", go_auth_hash()));
    machine.write("acl", "user local\n");
    let options = format!(
        "backends files,http\nhasher pbkdf2\nfiles_password_path pw\nfiles_acl_path acl\nhttp_host 127.0.0.1\nhttp_port {}\n\
         http_getuser_uri /login\nhttp_aclcheck_uri /acl",
        server.port()
    );
    let plugin = format!("auth_plugin /usr/lib/go-auth.so\n{options}").replace('\n', "\nauth_opt_");
    let plugin = plugin + "\nauth_plugin_deny_special_chars false";
    machine.write("mosquitto.conf", &format!("protocol mqtt\n{plugin}\nlistener {} 127.0.0.1", address.port()));
    machine.run(IMPORT_COMMAND).await;
    let _node = machine.start_in_place(&[]).await;
    for name in ["local", "web"] {
        let options = ClientOptions::v5("lamp#1").credentials(name, PASSWORD);
        assert!(may_publish(&mut RawClient::connect(address, &options).await, "a").await, "{name}");
        assert!(!can_connect(address, &ClientOptions::v5("c").credentials(name, "wrong")).await, "{name}");
    }
    assert!(!can_connect(address, &ClientOptions::v5("c")).await);
}

#[tokio::test]
async fn go_auth_acl_file_keeps_its_semantics() {
    let machine = LegacyHost::new();
    let address = free_address();
    machine.write("pw", &format!("ann:{}\nbob:{BCRYPT_HASH}", go_auth_hash()));
    machine.write(
        "acl",
        "topic write everybody/%u\nuser ann\ntopic plant/#\ntopic deny plant/secret\nuser bob\ntopic read plant/#",
    );
    let plugin = "auth_plugin go-auth.so\nauth_opt_backends files, mysql\nauth_opt_files_password_path pw\nauth_opt_files_acl_path acl";
    machine.write("mosquitto.conf", &format!("listener {} 127.0.0.1\n{plugin}", address.port()));
    assert_contains_all(
        section_under(&machine.run(IMPORT_COMMAND).await, "LEFT OUT"),
        &["mysql: its users cannot connect"],
    );
    let _node = machine.start_in_place(&[]).await;
    for (name, allowed) in [("ann", ["everybody/ann", "plant/1"]), ("bob", ["everybody/bob"; 2])] {
        let mut client = RawClient::connect(address, &user_options(name)).await;
        for topic in ["everybody/ann", "everybody/bob", "plant/1", "plant/secret"] {
            assert_eq!(may_publish(&mut client, topic).await, allowed.contains(&topic), "{name} {topic}");
        }
        assert!(!client.subscribe("plant/+", AtMostOnce).await.is_error());
        assert!(client.subscribe("other", AtMostOnce).await.is_error());
    }
}

#[tokio::test]
async fn dynamic_security_on_one_listener_does_not_restrict_another() {
    let machine = LegacyHost::new();
    let open = free_address();
    let guarded = free_address();
    let role =
        json!({ "rolename": "own", "acls": [{ "acltype": "publishClientSend", "topic": "own", "allow": true }] });
    let client = json!({ "username": "ann", "encoded_password": BCRYPT_HASH, "roles": [{ "rolename": "own" }] });
    machine.write("roles.json", &json!({ "clients": [client], "roles": [role] }).to_string());
    let plugin = "plugin /lib/mosquitto_dynamic_security.so\nplugin_opt_config_file roles.json";
    let first = open.port();
    let second = guarded.port();
    let lines = format!(
        "per_listener_settings true\nlistener {first} 127.0.0.1\nallow_anonymous true\nlistener {second} 127.0.0.1\n{plugin}"
    );
    machine.write("mosquitto.conf", &lines);
    machine.run(IMPORT_COMMAND).await;
    let node = machine.start_in_place(&[]).await;
    machine.run(&format!("{IMPORT_COMMAND} --url {}", node.nodes[0].api().base())).await;
    let mut local = RawClient::connect(open, &ClientOptions::v5("local").credentials("ann", "not checked")).await;
    let mut remote = RawClient::connect(guarded, &user_options("ann")).await;
    assert!(may_publish(&mut local, "other").await);
    assert!(may_publish(&mut remote, "own").await);
    assert!(!may_publish(&mut remote, "other").await);
    assert!(!can_connect(guarded, &ClientOptions::v5("c")).await);
}

#[tokio::test]
async fn revoked_permission_applies_immediately_when_emqx_cache_is_disabled() {
    let allows = Arc::new(AtomicBool::new(true));
    let is_allowed = allows.clone();
    let decide = move || async move {
        Json(json!({ "result": if is_allowed.load(Ordering::SeqCst) { "allow" } else { "deny" } }))
    };
    let server = spawn_http_server(Router::new().route("/acl", post(decide))).await;
    let machine = LegacyHost::new();
    let address = free_address();
    let settings = format!(
        r#"listeners {{ tcp.default.bind = "{address}", ws.default.enable = false }}
        authentication = [{{ mechanism = jwt, secret = s }}]
        listeners.tcp.default.enable_authn = false
        authorization {{ cache.enable = false, sources = [{{ type = http, method = post, url = "http://{server}/acl" }}] }}"#
    );
    machine.export_emqx("export", &settings);
    machine.run("rollcall import emqx emqx-export.tar.gz --write out").await;
    let _node = machine.start_in_place(&[]).await;
    let mut client = RawClient::connect(address, &user_options("ann")).await;
    assert!(may_publish(&mut client, "a").await);
    allows.store(false, Ordering::SeqCst);
    assert!(!may_publish(&mut client, "a").await);
}
