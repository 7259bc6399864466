//! Names that a database takes for another or cannot read, and passwords that it no longer has.

use rollcall_proto::reason::ReasonCode::{self, BadUserNameOrPassword, Banned, ServerUnavailable, Success};
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, put};
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use super::servers::Backend::{Mariadb, Postgres, Redis};
use super::servers::TestDatabase;
use super::{add_user, password_query, start_node, wait_for_text};

const DEVICE_UUID: &str = "0b7e5c1a-52d4-4f0e-9a31-c6d2e8f4a7b9";

pub async fn run_scenarios(database: &TestDatabase) {
    let upper_case = DEVICE_UUID.to_uppercase();
    let digits = DEVICE_UUID.replace('-', "");
    let keys: &[(&str, &str, &[&str])] = match database.backend {
        Postgres => &[
            ("integer", "7", &["007", " 7", "+7"]),
            ("uuid", DEVICE_UUID, &[&upper_case, &digits]),
            ("char(16)", "007", &["007 "]),
        ],
        Mariadb => &[
            ("integer", "7", &["7-admin", "0.7e1"]),
            ("integer", "0", &["admin"]),
            ("varchar(40)", &upper_case, &[&format!("{upper_case} ")]),
        ],
        Redis => &[],
    };
    for (key_type, name, spellings) in keys {
        create_device(database, key_type, name).await;
        other_spellings_do_not_evade_a_block_rule(database, name, spellings).await;
    }
    if database.backend == Postgres {
        row_proves_only_its_own_names(database).await;
    }
    odd_name_is_no_outage_but_a_broken_query_is(database).await;
    kick_makes_the_cache_forget_an_old_password(database).await;
}

async fn create_device(database: &TestDatabase, key_type: &str, name: &str) {
    let create = format!("DROP TABLE IF EXISTS device; CREATE TABLE device (name {key_type}, password text)");
    database.run(&[&format!("{create}; INSERT INTO device VALUES ('{name}', '{BCRYPT_HASH}')")]).await;
}

async fn log_in(cluster: &TestCluster, name: &str) -> ReasonCode {
    connack_reason(cluster, 0, &ClientOptions::v5("probe").credentials(name, PASSWORD)).await
}

async fn has_warning(cluster: &TestCluster, kind: &str) -> bool {
    let status = cluster.nodes[0].api().get("cluster").await.expect("failed to read the status");
    status["warnings"].as_array().expect("no warnings").iter().any(|warning| warning["about"] == kind)
}

async fn other_spellings_do_not_evade_a_block_rule(database: &TestDatabase, name: &str, spellings: &[&str]) {
    for (columns, expected) in [("password, name AS username", Banned), ("password", BadUserNameOrPassword)] {
        let query = format!("password_query=SELECT {columns} FROM device WHERE name = ${{username}}");
        let cluster = start_node(database, None, vec![query]).await;
        assert_eq!(log_in(&cluster, name).await, Success, "{name}");
        put(&cluster, "block-rules/stolen", json!({ "username": name })).await;
        for spelling in spellings {
            assert_eq!(log_in(&cluster, spelling).await, expected, "{spelling:?} with {columns}");
        }
        assert_eq!(has_warning(&cluster, "name_spelling").await, columns == "password");
        put(&cluster, &format!("users/{name}"), json!({ "password": "another" })).await;
        assert_eq!(log_in(&cluster, spellings[0]).await, BadUserNameOrPassword, "the row has replaced a user");
    }
}

async fn row_proves_only_its_own_names(database: &TestDatabase) {
    let by_name = "password FROM device WHERE name = ${username}";
    let with_name = format!("name AS username, {by_name}");
    let by_either = "password, NULL AS username FROM device WHERE name = ${username} OR name = ${clientid}";
    let by_both = "password, 'ann' AS username FROM device WHERE 'ann' = ${username} AND name = ${clientid}";
    for (key_type, key, query, [client_id, username], expected) in [
        ("macaddr", "08:00:2b:01:02:03", by_name, ["a", "08:00:2b:01:02:03"], Success),
        ("numeric", "7", &with_name, ["a", "7"], Success),
        ("text", "pump", by_either, ["pump", "backend"], BadUserNameOrPassword),
        ("integer", "7", by_both, ["007", "ann"], BadUserNameOrPassword),
    ] {
        create_device(database, key_type, key).await;
        let acl_query = "acl_query=SELECT * FROM mqtt_acl WHERE username = ${username}".to_owned();
        let cluster = start_node(database, None, vec![format!("password_query=SELECT {query}"), acl_query]).await;
        let options = ClientOptions::v5(client_id).credentials(username, PASSWORD);
        assert_eq!(connack_reason(&cluster, 0, &options).await, expected, "{key_type}");
    }
}

async fn odd_name_is_no_outage_but_a_broken_query_is(database: &TestDatabase) {
    let (query, breakage): (&str, &[&str]) = if database.backend == Redis {
        add_user(database, "7", Some(BCRYPT_HASH), None).await;
        database.run(&["SET", "mqtt_user:test", "no hash"]).await;
        (password_query(Redis), &["SET", "mqtt_user:7", "no hash"])
    } else {
        create_device(database, "text", "7").await;
        // MariaDB's function raises the error of MySQL's `UUID_TO_BIN`.
        let function = if database.backend == Postgres {
            "CREATE FUNCTION to_key(given text) RETURNS integer RETURN given::integer"
        } else {
            "DELIMITER //\nCREATE FUNCTION to_key(given text) RETURNS integer DETERMINISTIC BEGIN IF given <> '7' THEN \
             SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1411; END IF; RETURN 7; END//"
        };
        database.run(&[function]).await;
        ("SELECT password FROM device WHERE to_key(name) = to_key(${username})", &["UPDATE device SET name = 'seven'"])
    };
    let cluster = start_node(database, None, vec![format!("password_query={query}")]).await;
    for _before_and_after_the_first_success in 0..2 {
        for _ in 0..6 {
            assert_eq!(log_in(&cluster, "test").await, BadUserNameOrPassword);
        }
        assert_eq!(log_in(&cluster, "7").await, Success);
    }
    for _ in 0..6 {
        log_in(&cluster, "test").await;
    }
    assert!(!has_warning(&cluster, "authentication_unavailable").await);
    database.run(breakage).await;
    for _ in 0..6 {
        assert_eq!(log_in(&cluster, "7").await, ServerUnavailable);
    }
    wait_for_text(&cluster, "cluster", "authentication_unavailable").await;
}

async fn kick_makes_the_cache_forget_an_old_password(database: &TestDatabase) {
    let settings = vec![format!("password_query={}", password_query(database.backend)), "cache_ttl=1h".to_owned()];
    let cluster = start_node(database, None, settings).await;
    for kick in [&["clients", "kick", "first"][..], &["clients", "kick", "first", "--block"]] {
        add_user(database, "stolen", Some(BCRYPT_HASH), None).await;
        let options = ClientOptions::v5("first").credentials("stolen", PASSWORD).persistent();
        RawClient::connect(cluster.nodes[0].mqtt(), &options).await.disconnect().await;
        assert_eq!(log_in(&cluster, "stolen").await, Success);
        let is_redis = database.backend == Redis;
        database
            .run(if is_redis {
                &["DEL", "mqtt_user:stolen"]
            } else {
                &["DELETE FROM mqtt_user WHERE username = 'stolen'"]
            })
            .await;
        assert_eq!(log_in(&cluster, "stolen").await, Success, "the login is cached");
        assert!(cluster.ctl(0, kick, "").await.status.success());
        assert_eq!(log_in(&cluster, "stolen").await, BadUserNameOrPassword, "{kick:?}");
    }
}
