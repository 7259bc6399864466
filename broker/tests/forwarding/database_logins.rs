//! Logins against real PostgreSQL, MariaDB and Redis, with the tables of EMQX and mosquitto-go-auth.
//!
//! Starting a database is the slowest part, so each test runs all scenarios on one server.

mod lying_client;
mod names;
mod servers;
mod urls;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use rollcall_access::Account;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode::{BadUserNameOrPassword, NotAuthorized, ServerUnavailable, Success};
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, may_publish, user_options, wait_until_accepted};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::import::{LegacyHost, assert_contains_all, can_connect, free_address};
use rollcall_testkit::wait::until;
use tokio::net::TcpListener;

use crate::env_or;
use servers::Backend::{self, Mariadb, Postgres, Redis};
use servers::{DATABASE_PASSWORD, TestDatabase};

/// `password_hash`, `salt_position`, and the hashes of [`PASSWORD`] with the salt `salt` and without one. Like the other
/// hashes, they were made with Python's `hashlib`.
const PASSWORD_HASH_CASES: [[&str; 4]; 7] = [
    ["plain", "suffix", "secretsalt", "secret"],
    ["md5", "prefix", "d42a0f742ffc1be4e1cc0845c2429c97", "5ebe2294ecd0e0f08eab7690d2a6ee69"],
    ["sha", "suffix", "8152bc582f58c854f580cb101d3182813dec4afe", "e5e9fa1ba31ecd1ae84f75caaa474f3a663f05f4"],
    [
        "sha256",
        "prefix",
        "bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35",
        "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b",
    ],
    [
        "sha512",
        "suffix",
        "138f75cab47d01d0a813badb38f612dc46604ae669544eb9003f71928d3cb3a7e5a0d7ac63f6697bdccc56f2e2c784b616241227df5122436f847a2634ef6e2f",
        "bd2b1aaf7ef4f09be9f52ce2d8d599674d81aa9d6a4421696dc4d93dd0619d682ce56b4d64a9ef097761ced99e0f67265b5f76085e5b0ee7ca4696b2ad6fe2b2",
    ],
    ["md5", "disable", "5ebe2294ecd0e0f08eab7690d2a6ee69", "5ebe2294ecd0e0f08eab7690d2a6ee69"],
    [
        "pbkdf2",
        "prefix",
        "2fb151da5bf7a44c5470345b6ff0716d7279bbc9137299d5f1a5f62bb101ab9d",
        "6e810de3c7ddb70c3b0cac9ec5370c5357079471a9e77d492bad9fbfc830e157",
    ],
];
const URL_PASSWORD: &str = "12/only-in-the-url";
const SHA256_WITH_SUFFIX: &str = "f84fa2149dbb62ed4e0cf1f550d2949b33a6513d3a7707e08502511c79ccb0ee";
const GO_AUTH_HASH: &str = "PBKDF2$sha512$10$c2FsdA==$8e8nbMl8TkPmlA3KlrndPb8DwxTpKp4NmFv5nmErH6o=";

#[tokio::test]
async fn postgres_decides_logins_and_permissions() {
    run_scenarios(Postgres).await;
}

#[tokio::test]
async fn mariadb_decides_logins_and_permissions() {
    run_scenarios(Mariadb).await;
}

#[tokio::test]
async fn redis_decides_logins_and_permissions() {
    run_scenarios(Redis).await;
}

/// Starts a node whose database accepts connections and never answers.
async fn start_with_silent_database(timeout: &str) -> (TestCluster, TcpListener) {
    let database = TcpListener::bind("127.0.0.1:0").await.expect("failed to listen");
    let settings = [
        format!("url=postgres://mqtt:{URL_PASSWORD}@{}/fleet", database.local_addr().expect("no address")),
        format!("password_query={}", password_query(Postgres)),
        format!("timeout={timeout}"),
        "max_connections=2".to_owned(),
    ];
    let settings = settings.map(|setting| format!("access.database.{setting}"));
    (TestCluster::start_with(1, &settings.each_ref().map(String::as_str)).await, database)
}

#[tokio::test]
async fn silent_database_admits_nobody_and_its_password_stays_secret() {
    let (cluster, _database) = start_with_silent_database("100ms").await;
    assert_eq!(connack_reason(&cluster, 0, &user_options("pump")).await, ServerUnavailable);
    wait_for_text(&cluster, "cluster", "access.database.timeout").await;
    wait_for_text(&cluster, "nodes/node-0/configuration", "access.database.url").await;
    assert!(cluster.nodes[0].log_lines(URL_PASSWORD).is_empty());
}

#[tokio::test]
async fn waiting_logins_use_a_bounded_pool_and_delay_no_other_client() {
    let (cluster, database) = start_with_silent_database("1m").await;
    let devices: Vec<_> = (0..50).map(|number| user_options(&format!("pump-{number}"))).collect();
    let logins: FuturesUnordered<_> = devices.iter().map(|options| connack_reason(&cluster, 0, options)).collect();
    let observe = async {
        let accept = async || tokio::time::timeout(HANG_TIMEOUT, database.accept()).await.unwrap().unwrap();
        let connections = [accept().await, accept().await];
        assert_eq!(connack_reason(&cluster, 0, &ClientOptions::v5("anonymous")).await, Success);
        assert!(database.accept().now_or_never().is_none(), "the node has opened a third connection");
        drop((database, connections));
    };
    let (codes, ()) = tokio::join!(logins.collect::<Vec<_>>(), observe);
    assert_eq!(codes, vec![ServerUnavailable; devices.len()]);
}

async fn run_scenarios(backend: Backend) {
    let mut database = TestDatabase::start(backend).await;
    create_emqx_tables(&database).await;
    add_user(&database, "pump", Some(SHA256_WITH_SUFFIX), Some("salt")).await;
    Box::pin(each_hash_works_with_and_without_salt(&database)).await;
    Box::pin(wrong_column_is_reported_by_name(&database)).await;
    Box::pin(imported_go_auth_layout_works(&database)).await;
    Box::pin(names::run_scenarios(&database)).await;
    Box::pin(urls::run_scenarios(&database)).await;
    let machine = LegacyHost::new();
    let cluster = start_imported_from_emqx(&database, &machine).await;
    Box::pin(refusals_name_their_cause(&database, &cluster)).await;
    Box::pin(names_are_only_data(&database, &cluster)).await;
    Box::pin(hashes_of_web_frameworks_work(&database, &cluster)).await;
    Box::pin(rows_allow_and_deny(&database, &cluster)).await;
    Box::pin(restart_during_storm_disconnects_nobody(&mut database, &cluster)).await;
}

/// Creates the tables of EMQX's manual, but without constraints, so that they can hold duplicates and NULL.
async fn create_emqx_tables(database: &TestDatabase) {
    let permission = match database.backend {
        Postgres => {
            database.run(&["CREATE TYPE permission AS ENUM('allow', 'deny')"]).await;
            "permission"
        }
        Mariadb => "ENUM('allow', 'deny')",
        Redis => return,
    };
    let users = "username varchar(100), password_hash varchar(200), salt varchar(35), is_superuser boolean";
    let rules =
        format!("username text, permission {permission}, action text, topic text, qos smallint, retain smallint");
    database.run(&[&format!("CREATE TABLE mqtt_user ({users}); CREATE TABLE mqtt_acl ({rules})")]).await;
}

fn literal(value: Option<&str>) -> String {
    value.map_or_else(|| "NULL".to_owned(), |text| format!("'{}'", text.replace('\'', "''")))
}

/// Adds a user. Only `root` is a superuser.
async fn add_user(database: &TestDatabase, name: &str, hash: Option<&str>, salt: Option<&str>) {
    let superuser = (name == "root").then_some("1");
    if database.backend != Redis {
        let values = [Some(name), hash, salt, superuser].map(literal).join(", ");
        return database.run(&[&format!("INSERT INTO mqtt_user VALUES ({values})")]).await;
    }
    for (field, value) in [("password_hash", hash), ("salt", salt), ("is_superuser", superuser)] {
        let Some(value) = value else { continue };
        database.run(&["HSETNX", &format!("mqtt_user:{name}"), field, value]).await;
    }
}

async fn allow(database: &TestDatabase, name: &str, action: &str, topic: &str) {
    if database.backend == Redis {
        return database.run(&["HSET", &format!("mqtt_acl:{name}"), topic, action]).await;
    }
    let values = [name, "allow", action, topic].map(|value| literal(Some(value))).join(", ");
    database.run(&[&format!("INSERT INTO mqtt_acl VALUES ({values}, NULL, NULL)")]).await;
}

fn password_query(backend: Backend) -> &'static str {
    match backend {
        Postgres | Mariadb => {
            "SELECT password_hash, salt, is_superuser FROM mqtt_user WHERE username = ${username} LIMIT 1"
        }
        Redis => "HMGET mqtt_user:${username} password_hash salt is_superuser",
    }
}

/// Starts a node with `settings` below `access.database`, and with the configuration that was imported on `machine`.
async fn start_node(database: &TestDatabase, machine: Option<&LegacyHost>, mut settings: Vec<String>) -> TestCluster {
    settings.push(format!("ca={}", database.ca_path().display()));
    settings.extend(["timeout=1m", "circuit_breaker_timeout=100ms"].map(String::from));
    if machine.is_none() {
        settings.extend([format!("url={}", database.url()), format!("password={DATABASE_PASSWORD}")]);
    }
    TestCluster::start_customized(1, &[], |spec| {
        spec.file = machine.map(|machine| machine.path("out/rollcall.toml"));
        spec.settings.extend(settings.iter().map(|setting| format!("access.database.{setting}")));
    })
    .await
}

async fn start_imported_from_emqx(database: &TestDatabase, machine: &LegacyHost) -> TestCluster {
    let sql = "SELECT permission, action, topic, qos, retain FROM mqtt_acl WHERE username = ${username}";
    let (kind, extra, key, acl_query) = match database.backend {
        Postgres => ("postgresql", "username = mqtt", "query", sql),
        Mariadb => ("mysql", "username = mqtt", "query", sql),
        Redis => ("redis", "redis_type = single", "cmd", "HGETALL mqtt_acl:${username}"),
    };
    let server = format!(
        r#"server = "127.0.0.1:{}", database = {}, password = "{DATABASE_PASSWORD}", ssl.enable = true, {extra}"#,
        database.port,
        database.name()
    );
    let query = password_query(database.backend);
    // Under another name, the server counts as a second database for the rules.
    let acl_server =
        if database.backend == Mariadb { server.replace("127.0.0.1", "localhost") } else { server.clone() };
    let settings = format!(
        r#"listeners.ws.default.enable = false
        authentication = [{{mechanism = password_based, backend = {kind}, {server}, {key} = "{query}"
            password_hash_algorithm {{name = sha256, salt_position = suffix}}}}]
        authorization {{no_match = deny, sources = [{{type = {kind}, {acl_server}, {key} = "{acl_query}"}}]}}"#
    );
    machine.export_emqx("export", &settings);
    let report = machine.run("rollcall import emqx emqx-export.tar.gz --write out").await;
    assert!(report.contains("access.database") && !report.contains(DATABASE_PASSWORD), "{report}");
    start_node(database, Some(machine), Vec::new()).await
}

async fn wait_for_text(cluster: &TestCluster, path: &str, part: &str) {
    until(&format!("{path} contains {part:?}"), HANG_TIMEOUT, || async {
        let text = cluster.nodes[0].api().get(path).await.map_err(|error| error.to_string())?.to_string();
        assert!(!text.contains(DATABASE_PASSWORD) && !text.contains(URL_PASSWORD), "{text}");
        if text.contains(part) { Ok(()) } else { Err(text) }
    })
    .await;
}

async fn each_hash_works_with_and_without_salt(database: &TestDatabase) {
    let query = password_query(database.backend).replace("${username} LIMIT 1", "'${username}'");
    for [algorithm, position, salted, unsalted] in PASSWORD_HASH_CASES {
        let settings = vec![
            format!("password_query={query}"),
            format!("password_hash={algorithm}"),
            format!("salt_position={position}"),
            "pbkdf2_iterations=10".to_owned(),
        ];
        let cluster = start_node(database, None, settings).await;
        assert_eq!(connack_reason(&cluster, 0, &user_options("deleted")).await, BadUserNameOrPassword);
        for (hash, salt) in [(salted, Some("salt")), (unsalted, None)] {
            let name = format!("{algorithm}'s-{position}-{}", salt.is_some());
            add_user(database, &name, Some(hash), salt).await;
            // Only the first row of a name counts.
            add_user(database, &name, Some("wrong"), None).await;
            assert_eq!(connack_reason(&cluster, 0, &user_options(&name)).await, Success, "{name}");
            let wrong = ClientOptions::v5("guess").credentials(&name, "wrong");
            assert_eq!(connack_reason(&cluster, 0, &wrong).await, BadUserNameOrPassword, "{name}");
        }
    }
}

async fn wrong_column_is_reported_by_name(database: &TestDatabase) {
    let query = password_query(database.backend).replace("password_hash", "pasword");
    let cluster = start_node(database, None, vec![format!("password_query={query}")]).await;
    assert_eq!(connack_reason(&cluster, 0, &user_options("pump")).await, ServerUnavailable);
    let column = if database.backend == Redis { "no column password_hash" } else { "pasword" };
    wait_for_text(&cluster, "cluster", column).await;
}

async fn refusals_name_their_cause(database: &TestDatabase, cluster: &TestCluster) {
    add_user(database, "null", None, Some("salt")).await;
    for (name, cause) in [("nobody", "has no row"), ("pump", "differs from the hash"), ("null", "is NULL")] {
        let options = ClientOptions::v5(name).credentials(name, "wrong");
        assert_eq!(connack_reason(cluster, 0, &options).await, BadUserNameOrPassword, "{name}");
        wait_for_text(cluster, &format!("access/check?clientid={name}&action=connect"), cause).await;
    }
}

async fn names_are_only_data(database: &TestDatabase, cluster: &TestCluster) {
    let address = cluster.nodes[0].mqtt();
    let options = |name: &str| ClientOptions::v5("named").credentials(name, PASSWORD);
    for name in ["pump' OR 'a'='a", "pum%", "pump password_hash", "pump\0"] {
        assert!(!can_connect(address, &options(name)).await, "{name}");
    }
    // These hashes name their algorithm, so the setting does not apply.
    let argon2 = Account::with_password(PASSWORD, false).expect("failed to hash");
    for (name, hash) in [("o'neil \"x\"", BCRYPT_HASH), ("100%", argon2.password_hash()), ("#", GO_AUTH_HASH)] {
        add_user(database, name, Some(hash), None).await;
        allow(database, name, "all", "own/${username}").await;
        let mut client = RawClient::connect(address, &options(name)).await;
        assert!(!may_publish(&mut client, "own/pump").await, "{name}");
        assert_eq!(client.subscribe(&format!("own/{name}"), QoS::AtMostOnce).await.is_error(), name == "#");
    }
}

async fn hashes_of_web_frameworks_work(database: &TestDatabase, cluster: &TestCluster) {
    let hashes = include_str!("database_logins/framework-hashes.txt").lines().filter(|line| !line.starts_with('#'));
    // Each database takes a third, which stays below the limit of wrong passwords.
    for (number, hash) in hashes.enumerate().skip(database.backend as usize).step_by(3) {
        let name = format!("web-{number}");
        add_user(database, &name, Some(hash), None).await;
        assert_eq!(connack_reason(cluster, 0, &user_options(&name)).await, Success, "{hash}");
        let wrong = ClientOptions::v5("guess").credentials(&name, hash);
        assert_eq!(connack_reason(cluster, 0, &wrong).await, BadUserNameOrPassword, "{hash}");
    }
}

async fn rows_allow_and_deny(database: &TestDatabase, cluster: &TestCluster) {
    if database.backend == Redis {
        allow(database, "pump", r#"{"action": "publish", "qos": [0, 2], "retain": false}"#, "qos").await;
    } else {
        let rows = "('pump', 'deny', 'all', 'plant/secret', NULL, NULL), ('pump', 'allow', 'publish', 'qos', 0, 0)";
        database.run(&[&format!("INSERT INTO mqtt_acl VALUES {rows}")]).await;
    }
    allow(database, "pump", "publish", "plant/#").await;
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("pump")).await;
    // Rules in Redis cannot deny.
    for (topic, is_allowed) in
        [("plant/1", true), ("plant/secret", database.backend == Redis), ("qos", false), ("other", false)]
    {
        assert_eq!(may_publish(&mut pump, topic).await, is_allowed, "{topic}");
    }
    wait_for_text(cluster, "access/check?clientid=pump&action=pub&topic=plant/1", "rows in the database").await;
    for name in ["root", "typo"] {
        add_user(database, name, Some(BCRYPT_HASH), None).await;
    }
    let mut root = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("root")).await;
    assert!(may_publish(&mut root, "other").await);
    assert_eq!(connack_reason(cluster, 0, &user_options("typo")).await, Success);
    allow(database, "typo", "pubish", "plant/#").await;
    assert_eq!(connack_reason(cluster, 0, &user_options("typo")).await, NotAuthorized);
}

async fn restart_during_storm_disconnects_nobody(database: &mut TestDatabase, cluster: &TestCluster) {
    let mut connected = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("pump").keep_alive(0)).await;
    let device = |number: u64| ClientOptions::v5(format!("device-{number}")).credentials("pump", PASSWORD);
    let devices: Vec<_> = (0..env_or("DEVICES", 100)).map(device).collect();
    let storm = || devices.iter().map(|options| connack_reason(cluster, 0, options)).collect::<FuturesUnordered<_>>();
    let mut logins = storm();
    assert_eq!(logins.next().await, Some(Success));
    let (codes, ()) = tokio::join!(logins.collect::<Vec<_>>(), database.stop());
    assert!(codes.iter().all(|code| [Success, ServerUnavailable].contains(code)), "{codes:?}");
    assert_eq!(storm().collect::<Vec<_>>().await, vec![ServerUnavailable; devices.len()]);
    wait_for_text(cluster, "cluster", "access.database").await;
    wait_for_text(cluster, "access/check?clientid=pump&action=connect", "query failed").await;
    assert!(may_publish(&mut connected, "plant/1").await);

    database.start_server().await;
    wait_until_accepted(cluster, 0, &devices[0]).await;
    assert_eq!(storm().collect::<Vec<_>>().await, vec![Success; devices.len()]);
    assert!(may_publish(&mut connected, "plant/1").await);
}

async fn imported_go_auth_layout_works(database: &TestDatabase) {
    let (backend, prefix, user, access) = match database.backend {
        Postgres => ("postgres", "pg", "$1", "$2"),
        Mariadb => ("mysql", "mysql", "?", "?"),
        Redis => ("redis", "redis", "", ""),
    };
    let mut options =
        vec!["host 127.0.0.1".to_owned(), format!("port {}", database.port), format!("password {DATABASE_PASSWORD}")];
    if database.backend == Redis {
        database.run(&["MSET", "ann", GO_AUTH_HASH, "admin", BCRYPT_HASH, "admin:su", "true"]).await;
        database.run(&["SADD", "common:rwacls", "own/%u"]).await;
        database.run(&["SADD", "ann:sacls", "news/#"]).await;
    } else {
        let tables = format!(
            "CREATE TABLE account (name text, pass text); CREATE TABLE acl (name text, topic text, rw int);
             INSERT INTO account VALUES ('ann', '{GO_AUTH_HASH}'), ('admin', '{BCRYPT_HASH}');
             INSERT INTO acl VALUES ('ann', 'own/%u', 2), ('ann', 'news/#', 4)"
        );
        database.run(&[&tables]).await;
        options.extend([
            "user mqtt".to_owned(),
            format!("dbname {}", database.name()),
            format!("userquery SELECT pass FROM account WHERE name = {user}"),
            format!("superquery SELECT count(*) FROM account WHERE name = {user} AND name = 'admin'"),
            format!("aclquery SELECT topic FROM acl WHERE name = {user} AND rw = {access}"),
        ]);
    }
    let port = free_address().port();
    let mut lines =
        vec![format!("listener {port} 127.0.0.1\nauth_plugin go-auth.so\nauth_opt_backends {backend}, mongo")];
    lines.extend(options.iter().map(|option| format!("auth_opt_{prefix}_{option}")));
    let machine = LegacyHost::new();
    machine.write("mosquitto.conf", &lines.join("\n"));
    let report = machine.run("rollcall import mosquitto mosquitto.conf --write out").await;
    assert_contains_all(&report, &["access.database", "mongo: its users cannot connect"]);
    let cluster = start_node(database, Some(&machine), Vec::new()).await;
    for name in ["ann", "admin"] {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &user_options(name)).await;
        assert!(may_publish(&mut client, "own/ann").await);
        assert_eq!(may_publish(&mut client, "news/1").await, name == "admin");
        assert_eq!(client.subscribe("news/+", QoS::AtMostOnce).await, Success);
    }
}
