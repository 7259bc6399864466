//! Child processes, with their output in a log.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use crate::error::{Error, Result, WithPath};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a command that runs in `directory`, without input.
pub fn command(program: impl AsRef<OsStr>, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory).stdin(Stdio::null());
    // `cargo run` sets these variables to describe xtask. Some build scripts watch them (ring's does), so passing
    // them on would recompile those crates whenever a plain cargo command and xtask alternate.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Like [`command`], with a lower CPU priority. `niceness` ranges from 0 (normal) to 19 (lowest).
pub fn nice_command(niceness: u8, program: impl AsRef<OsStr>, directory: &Path) -> Command {
    let mut command = command("nice", directory);
    command.arg("-n").arg(niceness.to_string()).arg(program);
    command
}

/// Like [`command`], with root privileges.
pub fn root_command(program: impl AsRef<OsStr>, directory: &Path) -> Command {
    if is_root() {
        return command(program, directory);
    }
    // sudo replaces PATH even with `--preserve-env`. The user's PATH has cargo and Node.js, root's has the servers.
    let mut path = std::ffi::OsString::from("PATH=");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    path.push(":/usr/sbin:/sbin");
    let mut command = command("sudo", directory);
    command.args(["--preserve-env", "env"]).arg(path).arg(program);
    command
}

fn is_root() -> bool {
    static IS_ROOT: OnceLock<bool> = OnceLock::new();
    *IS_ROOT.get_or_init(|| Command::new("id").arg("-u").output().is_ok_and(|output| output.stdout == b"0\n"))
}

pub fn require_program(program: &'static str, hint: &'static str) -> Result {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
        Ok(())
    } else {
        Err(Error::MissingProgram { program, hint })
    }
}

/// The log of one job: an installation, a build stage or a step. It runs the job's commands and receives their output.
#[derive(Debug)]
pub struct JobLog {
    /// The log file, or `None` if the output goes to the terminal.
    file: Option<File>,
    timeout: Option<Duration>,
}

impl JobLog {
    pub fn terminal() -> Self {
        Self { file: None, timeout: None }
    }

    /// Creates an empty log. A command that runs for longer than `timeout` is killed.
    pub fn create(path: &Path, timeout: Option<Duration>) -> Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory).with_path(directory)?;
        }
        Ok(Self { file: Some(File::create(path).with_path(path)?), timeout })
    }

    pub fn write_line(&self, text: &str) {
        if let Some(mut file) = self.file.as_ref() {
            // The result of a step does not depend on this line, and a full disk fails the step's own commands.
            let _ = writeln!(file, "{text}");
        }
    }

    /// Runs the command, and fails unless it succeeds.
    pub fn run(&self, command: &mut Command) -> Result {
        let mut process = self.spawn(command)?;
        let started = Instant::now();
        loop {
            if let Some(status) = process.0.try_wait().map_err(|source| spawn_error(command, source))? {
                return check_status(command, status);
            }
            if let Some(timeout) = self.timeout.filter(|timeout| started.elapsed() > *timeout) {
                return Err(Error::Timeout { command: describe(command), timeout });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs the command and returns its standard output. The timeout does not apply.
    pub fn capture(&self, command: &mut Command) -> Result<String> {
        self.write_line(&format!("$ {}", describe(command)));
        let output = self.stdio().and_then(|stderr| command.stderr(stderr).output());
        let output = output.map_err(|source| spawn_error(command, source))?;
        check_status(command, output.status)?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Starts the command without waiting for it.
    pub fn spawn(&self, command: &mut Command) -> Result<KillOnDrop> {
        self.write_line(&format!("$ {}", describe(command)));
        let mut spawn = || command.stdout(self.stdio()?).stderr(self.stdio()?).spawn();
        spawn().map(KillOnDrop).map_err(|source| spawn_error(command, source))
    }

    fn stdio(&self) -> io::Result<Stdio> {
        match &self.file {
            Some(file) => Ok(file.try_clone()?.into()),
            None => Ok(Stdio::inherit()),
        }
    }
}

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // A process that runs under sudo cannot be killed, and waiting for it could block forever.
        if self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
}

fn spawn_error(command: &Command, source: io::Error) -> Error {
    Error::Spawn { command: describe(command), source }
}

fn check_status(command: &Command, status: ExitStatus) -> Result {
    if status.success() { Ok(()) } else { Err(Error::Exit { command: describe(command), status }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_command_is_killed_at_the_timeout() {
        let log = JobLog { file: None, timeout: Some(Duration::ZERO) };
        let result = log.run(command("sleep", Path::new(".")).arg("600"));
        assert!(matches!(result, Err(Error::Timeout { .. })), "{result:?}");
    }

    #[test]
    fn exit_code_fails_the_command() {
        let result = JobLog::terminal().run(&mut command("false", Path::new(".")));
        assert!(matches!(result, Err(Error::Exit { .. })), "{result:?}");
    }
}
