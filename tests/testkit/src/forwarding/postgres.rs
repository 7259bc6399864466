//! A PostgreSQL server from Debian's package, with TLS and a password.

use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::authority::TestCa;
use crate::external::run_successfully;
use crate::forwarding::SINK_TIMEOUT;
use crate::ports;
use crate::wait::until;

/// The user that runs the server if the tests run as root, which PostgreSQL refuses.
const NOBODY_UID: u32 = 65_534;

/// A PostgreSQL server with a temporary data directory. It is stopped when this is dropped.
pub struct TestPostgres {
    port: u16,
    server: Option<Child>,
    dir: TempDir,
}

impl TestPostgres {
    pub const PASSWORD: &str = "pa:ss w@rd";

    /// Initializes a database and starts the server.
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let issued = TestCa::new(dir.path(), "ca").issue("server");
        std::fs::set_permissions(&issued.key, std::fs::Permissions::from_mode(0o600))
            .expect("failed to restrict the key");
        std::fs::write(dir.path().join("password"), Self::PASSWORD).expect("failed to write the password file");
        for path in [dir.path(), &issued.key] {
            chown(path, geteuid().is_root().then_some(NOBODY_UID), None).expect("failed to change the owner");
        }
        let mut postgres = TestPostgres { port: ports::reserve_consecutive(1), server: None, dir };
        let mut initdb = postgres.program("initdb");
        initdb.args(["--no-sync", "--no-locale", "-EUTF8", "-Umqtt", "--auth=scram-sha-256", "--pwfile=password"]);
        run_successfully(initdb).await;
        let settings = format!(
            "port={}\nlisten_addresses='127.0.0.1'\nunix_socket_directories=''\nssl=on\nssl_cert_file='{}'\nssl_key_file='{}'\n",
            postgres.port,
            issued.cert.display(),
            issued.key.display()
        );
        std::fs::write(postgres.dir.path().join("data/postgresql.auto.conf"), settings)
            .expect("failed to write the settings");
        postgres.start_server().await;
        postgres
    }

    fn program(&self, name: &str) -> Command {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("the package postgresql is not installed");
        let programs = versions
            .map(|version| version.expect("failed to list the PostgreSQL versions").path().join("bin").join(name));
        let mut command = Command::new(
            programs.filter(|program| program.exists()).max().expect("the PostgreSQL server is not installed"),
        );
        if geteuid().is_root() {
            command.uid(NOBODY_UID).gid(NOBODY_UID);
        }
        command.args(["-D", "data"]).current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Starts the server on its existing data, and waits until it accepts connections.
    pub async fn start_server(&mut self) {
        self.server = Some(self.program("postgres").stderr(Stdio::null()).spawn().expect("failed to start PostgreSQL"));
        until("PostgreSQL is up", SINK_TIMEOUT, || self.client()).await;
    }

    /// Stops the server, which aborts all connections and running statements.
    pub async fn stop(&mut self) {
        self.signal(Signal::INT);
        self.server.take().expect("PostgreSQL is not running").wait().await.expect("failed to wait for PostgreSQL");
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.server.as_ref().and_then(Child::id).and_then(|pid| Pid::from_raw(pid as i32)) {
            let _ = kill_process(pid, signal);
        }
    }

    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    pub fn url(&self) -> String {
        format!("postgres://mqtt@127.0.0.1:{}/postgres", self.port)
    }

    /// Returns the path of the CA certificate that issued the server's certificate.
    pub fn ca_path(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Opens a connection without TLS.
    pub async fn client(&self) -> Result<Client, tokio_postgres::Error> {
        let mut config: tokio_postgres::Config = self.url().parse().expect("invalid PostgreSQL URL");
        let (client, socket) = config.password(Self::PASSWORD).connect(NoTls).await?;
        tokio::spawn(socket);
        Ok(client)
    }

    /// Runs SQL, and returns each row with spaces between its values.
    pub async fn sql(&self, text: &str) -> Vec<String> {
        let responses = self
            .client()
            .await
            .expect("failed to connect to PostgreSQL")
            .simple_query(text)
            .await
            .expect("the SQL query failed");
        let rows = responses
            .iter()
            .filter_map(|response| if let SimpleQueryMessage::Row(row) = response { Some(row) } else { None });
        rows.map(|row| (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect::<Vec<_>>().join(" ")).collect()
    }
}

impl Drop for TestPostgres {
    fn drop(&mut self) {
        self.signal(Signal::QUIT);
    }
}
