//! The security parameters of a database URL, and PgBouncer.

use std::process::Stdio;

use rollcall_proto::reason::ReasonCode::{ServerUnavailable, Success};
use rollcall_testkit::access::{BCRYPT_HASH, connack_reason, user_options};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::import::free_address;
use rollcall_testkit::wait::until;
use tokio::net::TcpStream;

use super::servers::Backend::{Mariadb, Postgres, Redis};
use super::servers::{DATABASE_PASSWORD, TestDatabase};
use super::{add_user, password_query, wait_for_text};

pub async fn run_scenarios(database: &TestDatabase) {
    add_user(database, "meter", Some(BCRYPT_HASH), None).await;
    parameters_work_or_are_named(database).await;
    if database.backend == Postgres {
        for mode in ["transaction", "statement"] {
            no_timeout_stays_in_pgbouncer(database, mode).await;
        }
    }
}

async fn start_node(url: &str, query: &str) -> TestCluster {
    let settings = [("url", url), ("password", DATABASE_PASSWORD), ("password_query", query), ("timeout", "1m")];
    let settings = settings.map(|(key, value)| format!("access.database.{key}={value}"));
    TestCluster::start_with(1, &settings.each_ref().map(String::as_str)).await
}

async fn parameters_work_or_are_named(database: &TestDatabase) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let foreign = TestCa::new(dir.path(), "foreign").ca_certificate_path("foreign");
    let cases: &[(&str, Option<&str>)] = match database.backend {
        Postgres => &[
            ("sslrootcert=OWN&channel_binding=require&gssencmode=disable", None),
            ("sslmode=disable&channel_binding=require", Some("channel_binding")),
            ("sslrootcert=FOREIGN", Some("sslmode")),
            ("sslrootcert=OWN&sslmode=verify-ca&hostaddr=127.0.0.1", None),
            ("sslrootcert=OWN&sslmode=verify-full&hostaddr=127.0.0.1", Some("sslmode")),
        ],
        Mariadb => &[("ssl-ca=OWN", None), ("ssl-ca=FOREIGN", Some("ssl-ca"))],
        Redis => &[],
    };
    for (parameters, named) in cases {
        let host = if parameters.contains("hostaddr") { "other.test" } else { "127.0.0.1" };
        let (ca_name, ca) =
            if parameters.contains("OWN") { ("OWN", database.ca_path()) } else { ("FOREIGN", foreign.clone()) };
        let url = format!(
            "{}?{}",
            database.url().replace("127.0.0.1", host),
            parameters.replace(ca_name, &ca.to_string_lossy())
        );
        let cluster = start_node(&url, password_query(database.backend)).await;
        let expected = if named.is_some() { ServerUnavailable } else { Success };
        assert_eq!(connack_reason(&cluster, 0, &user_options("meter")).await, expected, "{parameters}");
        if let Some(name) = named {
            wait_for_text(&cluster, "cluster", name).await;
        }
    }
}

async fn no_timeout_stays_in_pgbouncer(database: &TestDatabase, mode: &str) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let address = free_address();
    let settings = format!(
        "[databases]\npostgres = host=127.0.0.1 port={} user=mqtt password='{DATABASE_PASSWORD}'\n[pgbouncer]\n\
         listen_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\nauth_type = any\npool_mode = {mode}\ndefault_pool_size = 1\n",
        database.port,
        address.port()
    );
    std::fs::write(dir.path().join("pgbouncer.ini"), settings).expect("failed to write the settings");
    let mut pgbouncer = command("/usr/sbin/pgbouncer", &["pgbouncer.ini"]);
    pgbouncer.args(rustix::process::geteuid().is_root().then_some("--user=nobody"));
    pgbouncer.current_dir(dir.path()).stderr(Stdio::null()).kill_on_drop(true);
    let _running = pgbouncer.spawn().expect("failed to start PgBouncer");
    until("PgBouncer listens", HANG_TIMEOUT, || TcpStream::connect(address)).await;

    let url = format!("postgres://mqtt@{address}/postgres");
    let own_timeout = if mode == "transaction" { "1min" } else { "0" };
    let condition = format!("AND current_setting('statement_timeout') = '{own_timeout}'");
    let cluster = start_node(&url, &password_query(Postgres).replace("LIMIT 1", &condition)).await;
    assert_eq!(connack_reason(&cluster, 0, &user_options("meter")).await, Success, "{mode}");
    let of_others = run_successfully(command("psql", &["-XAtc", "SHOW statement_timeout", &url])).await;
    assert_eq!(String::from_utf8_lossy(&of_others.stdout).trim(), "0", "{mode}");
}
