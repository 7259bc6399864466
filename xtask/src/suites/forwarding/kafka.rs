//! A real Kafka broker for the long runs: the one in `KAFKA`, or Tansu, which keeps its records in memory.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::{Duration, Instant};

use crate::context::StepContext;
use crate::error::{Error, Result, WithPath};
use crate::install::Requirement;
use crate::process::{JobLog, KillOnDrop};

const ADDRESS_VARIABLE: &str = "KAFKA";
/// The address on which Tansu listens. A fixed port is safe here, because long forms run one step at a time.
const TANSU_ADDRESS: &str = "127.0.0.1:19092";
const LIBRDKAFKA_PREFIX: &str = "tests/clients/.librdkafka";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The Kafka broker of a step. If it is Tansu, dropping this kills it.
pub struct KafkaBroker {
    environment: Vec<(&'static str, OsString)>,
    _tansu: Option<KillOnDrop>,
}

impl KafkaBroker {
    pub fn requirements() -> Vec<Requirement> {
        let mut requirements = vec![Requirement::Debian(&["kcat"])];
        if std::env::var_os(ADDRESS_VARIABLE).is_none() {
            requirements.push(Requirement::Conda { prefix: LIBRDKAFKA_PREFIX, packages: &["librdkafka=2.14.1"] });
        }
        requirements
    }

    pub fn start(context: &StepContext<'_>) -> Result<Self> {
        if std::env::var_os(ADDRESS_VARIABLE).is_some() {
            return Ok(Self { environment: Vec::new(), _tansu: None });
        }
        let root = context.output_path("tansu");
        let mut cargo = context.command("cargo");
        cargo.args(["install", "tansu", "--version=0.6.0", "--locked", "--debug", "--features=dynostore", "--root"]);
        context.run(cargo.arg(&root))?;

        // Debian's librdkafka is too old to parse Tansu's API versions, so the tests get a kcat with a newer one.
        let library = context.path(LIBRDKAFKA_PREFIX).join("lib/librdkafka.so.1");
        let kcat = root.join("bin/kcat");
        let script = format!("#!/bin/sh\nLD_PRELOAD='{}' exec /usr/bin/kcat \"$@\"\n", library.display());
        fs::write(&kcat, script).with_path(&kcat)?;
        fs::set_permissions(&kcat, Permissions::from_mode(0o755)).with_path(&kcat)?;
        let mut path = root.join("bin").into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());

        let url = format!("tcp://{TANSU_ADDRESS}");
        let mut tansu = context.command(root.join("bin/tansu"));
        tansu.args(["broker", "--listener-url", &url, "--advertised-listener-url", &url]);
        let tansu = JobLog::create(&context.workspace.log_path("tansu"), None)?.spawn(&mut tansu)?;
        let started = Instant::now();
        while TcpStream::connect(TANSU_ADDRESS).is_err() {
            if started.elapsed() > START_TIMEOUT {
                return Err(Error::NotListening("Tansu"));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(Self { environment: vec![("PATH", path), (ADDRESS_VARIABLE, TANSU_ADDRESS.into())], _tansu: Some(tansu) })
    }

    /// The variables that make a test use this broker.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        self.environment.clone()
    }
}
