//! PostgreSQL, MariaDB and Redis from Debian's packages, each with TLS and a password, behind one interface.

use std::path::PathBuf;
use std::process::Stdio;

use rollcall_testkit::authority::TestCa;
use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::forwarding::{SINK_TIMEOUT, TestPostgres};
use rollcall_testkit::import::free_address;
use rollcall_testkit::wait::until;
use tempfile::TempDir;
use tokio::process::{Child, Command};

pub const DATABASE_PASSWORD: &str = TestPostgres::PASSWORD;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Backend {
    Postgres,
    Mariadb,
    Redis,
}

/// A database server with temporary data. It is stopped when this is dropped.
pub struct TestDatabase {
    pub backend: Backend,
    pub port: u16,
    postgres: Option<TestPostgres>,
    /// The process of MariaDB or Redis.
    server: Option<Child>,
    dir: TempDir,
}

impl TestDatabase {
    pub async fn start(backend: Backend) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        if backend == Backend::Postgres {
            let postgres = TestPostgres::start().await;
            return TestDatabase {
                backend,
                port: postgres.address().port(),
                postgres: Some(postgres),
                server: None,
                dir,
            };
        }
        let issued = TestCa::new(dir.path(), "ca").issue("server");
        for (from, to) in [(&issued.cert, "tls.crt"), (&issued.key, "tls.key")] {
            std::fs::copy(from, dir.path().join(to)).expect("failed to copy the certificate");
        }
        let mut database = TestDatabase { backend, port: free_address().port(), postgres: None, server: None, dir };
        if backend == Backend::Mariadb {
            let setup = format!(
                "CREATE DATABASE IF NOT EXISTS fleet;\nGRANT ALL ON fleet.* TO mqtt@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}';\n"
            );
            std::fs::write(database.dir.path().join("setup.sql"), setup).expect("failed to write the setup");
            // A starting server deletes the temporary tables in its `tmpdir`, so servers must not share one.
            let install = "mariadb-install-db --no-defaults --datadir=DIR/data --tmpdir=DIR --skip-test-db --innodb-log-file-size=4M";
            run_successfully(database.program(install)).await;
        }
        database.start_server().await;
        database
    }

    /// Creates a command from a line in which `DIR`, `PORT` and `PASSWORD` stand for those of this server.
    fn program(&self, line: &str) -> Command {
        let (program, arguments) = line.split_once(' ').expect("the command has no arguments");
        let mut program = command(program, &[]);
        for argument in arguments.split(' ') {
            let argument = argument.replace("PORT", &self.port.to_string()).replace("PASSWORD", DATABASE_PASSWORD);
            program.arg(argument.replace("DIR", &self.dir.path().to_string_lossy()));
        }
        program
    }

    fn client(&self, arguments: &[&str]) -> Command {
        let mut client = self.program(if self.backend == Backend::Redis {
            "redis-cli -e -h 127.0.0.1 -p PORT -a PASSWORD -n 1 --tls --cacert DIR/ca.pem"
        } else {
            "mariadb --no-defaults -h127.0.0.1 -PPORT -umqtt -pPASSWORD fleet -e"
        });
        client.args(arguments);
        client
    }

    /// Starts the server on its existing data, and waits until it answers.
    pub async fn start_server(&mut self) {
        if let Some(postgres) = &mut self.postgres {
            return postgres.start_server().await;
        }
        let mut server = self.program(if self.backend == Backend::Redis {
            "redis-server --bind 127.0.0.1 --port 0 --tls-port PORT --dir DIR --requirepass PASSWORD --appendonly yes \
             --appendfsync always --tls-cert-file DIR/tls.crt --tls-key-file DIR/tls.key --tls-auth-clients no"
        } else {
            // Only root needs `--user`. For others it is ignored.
            "/usr/sbin/mariadbd --no-defaults --user=root --bind-address=127.0.0.1 --port=PORT --datadir=DIR/data \
             --tmpdir=DIR --socket=DIR/socket --init-file=DIR/setup.sql --skip-name-resolve --innodb-log-file-size=4M \
             --ssl-cert=DIR/tls.crt --ssl-key=DIR/tls.key"
        });
        let log_path = self.dir.path().join("server.log");
        let log = std::fs::File::create(&log_path).expect("failed to create the log");
        server.stdout(Stdio::null()).stderr(log).kill_on_drop(true);
        self.server = Some(server.spawn().expect("failed to start the database"));
        let probe = if self.backend == Backend::Redis { "DBSIZE" } else { "SELECT 1" };
        until("the database is up", SINK_TIMEOUT, || async {
            let output = self.client(&[probe]).output().await.expect("failed to run the database's client");
            let log = || std::fs::read_to_string(&log_path).unwrap_or_default();
            output.status.success().then_some(()).ok_or_else(|| format!("{output:?}\n{}", log()))
        })
        .await;
    }

    pub async fn stop(&mut self) {
        if let Some(postgres) = &mut self.postgres {
            return postgres.stop().await;
        }
        self.server.take().expect("the database is not running").kill().await.expect("failed to stop the database");
    }

    /// Runs one SQL text, or the words of a Redis command.
    pub async fn run(&self, arguments: &[&str]) {
        if let Some(postgres) = &self.postgres {
            postgres.sql(arguments[0]).await;
        } else {
            run_successfully(self.client(arguments)).await;
        }
    }

    pub fn name(&self) -> &'static str {
        match self.backend {
            Backend::Postgres => "postgres",
            Backend::Mariadb => "fleet",
            Backend::Redis => "1",
        }
    }

    pub fn url(&self) -> String {
        let start = match self.backend {
            Backend::Postgres => "postgres://mqtt@",
            Backend::Mariadb => "mysql://mqtt@",
            Backend::Redis => "rediss://",
        };
        format!("{start}127.0.0.1:{}/{}", self.port, self.name())
    }

    pub fn ca_path(&self) -> PathBuf {
        self.postgres.as_ref().map_or_else(|| self.dir.path().join("ca.pem"), TestPostgres::ca_path)
    }
}
