//! Servers with a silent first address, and kept connections that PostgreSQL ends.

use std::net::SocketAddr;

use axum::Router;
use axum::body::Bytes;
use rollcall_testkit::access::{user_options, wait_until_accepted};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::forwarding::{TestPostgres, check_sink, set_sink, wait_for_sink};
use rollcall_testkit::http::spawn_http_server;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::publish;

/// A library that resolves every name to 127.0.0.2 and then 127.0.0.1.
const RESOLVER_SOURCE: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdlib.h>

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **list) {
    *list = NULL;
    for (int offset = 0; offset < 2; offset++) {
        struct addrinfo *entry = calloc(1, sizeof *entry + sizeof(struct sockaddr_in));
        struct sockaddr_in *address = (struct sockaddr_in *)(entry + 1);
        address->sin_family = entry->ai_family = AF_INET;
        address->sin_port = htons(port ? atoi(port) : 0);
        address->sin_addr.s_addr = htonl(INADDR_LOOPBACK + offset);
        entry->ai_addr = (struct sockaddr *)address;
        entry->ai_addrlen = sizeof *address;
        entry->ai_next = *list;
        *list = entry;
    }
    return 0;
}
"#;

/// Makes a port of 127.0.0.2 answer no SYN, by filling the backlog of a listener.
async fn silence(port: u16) -> (TcpListener, TcpStream) {
    let address = SocketAddr::from(([127, 0, 0, 2], port));
    let socket = TcpSocket::new_v4().expect("failed to create socket");
    socket.bind(address).expect("failed to bind");
    let listener = socket.listen(0).expect("failed to listen");
    (listener, TcpStream::connect(address).await.expect("failed to connect"))
}

fn postgres_sink(url: &str) -> Value {
    json!({ "type": "postgres", "url": url, "secret": TestPostgres::PASSWORD, "table": "t", "messages": ["m"] })
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_first_address_leaves_time_for_the_next() {
    let (remote, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    postgres.sql("CREATE TABLE t (topic text)").await;
    let allow = |_: Bytes| std::future::ready(r#"{"result":"allow"}"#);
    let web = spawn_http_server(Router::new().fallback(allow)).await.port();
    let mqtt = remote.nodes[0].mqtt().port();
    let db = postgres.address().port();
    let _silent = tokio::join!(silence(web), silence(mqtt), silence(db));

    let source = remote.scratch_path("resolver.c").display().to_string();
    let library = remote.scratch_path("resolver.so").display().to_string();
    std::fs::write(&source, RESOLVER_SOURCE).expect("failed to write file");
    run_successfully(command("cc", &["-shared", "-fPIC", "-o", &library, &source])).await;
    let login_url = format!("access.http.url=http://localhost:{web}/");
    let cluster = TestCluster::start_customized(1, &["access.anonymous=false", &login_url], |spec| {
        spec.env.push(("LD_PRELOAD".to_owned(), library.clone()));
    })
    .await;

    wait_until_accepted(&cluster, 0, &user_options("ann")).await;
    for sink in [
        json!({ "type": "webhook", "url": format!("http://localhost:{web}/") }),
        json!({ "type": "bridge", "url": format!("mqtt://localhost:{mqtt}"), "topics": ["# out 1"] }),
        postgres_sink(&format!("postgres://mqtt@localhost:{db}/postgres")),
        postgres_sink(&format!("postgres://mqtt@127.0.0.2:{db},127.0.0.1:{db}/postgres")),
    ] {
        let (ok, detail) = check_sink(&cluster, "checked", &sink).await;
        assert!(ok, "{sink}: {detail}");
    }
    for (attributes, expected) in [("read-write", true), ("read-only", false)] {
        let sink = postgres_sink(&format!("{}?target_session_attrs={attributes}", postgres.url()));
        assert_eq!(check_sink(&cluster, "checked", &sink).await.0, expected, "{attributes}");
    }
}

#[tokio::test]
async fn closed_connection_is_no_failure_of_postgres() {
    let (cluster, postgres) = tokio::join!(TestCluster::start(1), TestPostgres::start());
    // Each connection ends at its second insert.
    let schema = "CREATE TABLE t (topic text, pid int DEFAULT pg_backend_pid());
        CREATE FUNCTION end_reused() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_terminate_backend(pid) FROM t WHERE pid = pg_backend_pid();
            RETURN NEW;
        END $$;
        CREATE TRIGGER end_reused BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION end_reused()";
    postgres.sql(schema).await;
    set_sink(&cluster, "db", postgres_sink(&postgres.url())).await;
    for delivered in 1..=3 {
        publish(&cluster, &[("m", b"1")]).await;
        wait_for_sink(&cluster, "db", |sink| sink["position"]["delivered"] == delivered).await;
    }
    assert_eq!(postgres.sql("SELECT count(*), count(DISTINCT pid) FROM t").await, ["3 3"]);
    assert_eq!(cluster.nodes[0].api().metric("rollcall_sink_failures_total{sink=\"db\"}").await, 0.0);
}
