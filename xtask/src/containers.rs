//! Steps that run containers, inside `tests/containers/isolated.sh`.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use crate::context::{RunAs, StepContext};
use crate::error::{Error, Result};
use crate::install::Requirement;

/// The exit status of `isolated.sh` on a machine that cannot isolate containers.
const NOT_RUN_STATUS: i32 = 77;
/// For `isolated.sh` and `images.sh`.
const PACKAGES: &[&str] =
    &["binutils", "buildah", "ca-certificates", "catatonit", "iproute2", "procps", "runc", "skopeo", "tzdata"];

/// Returns what containers need, including `runtime`. Without cgroup v1 that is nothing, because none will be run.
pub fn requirements(runtime: &[Requirement]) -> Vec<Requirement> {
    if !Path::new("/sys/fs/cgroup/memory/tasks").exists() {
        return Vec::new();
    }
    [&[Requirement::Debian(PACKAGES)], runtime].concat()
}

/// Creates an `env` command whose `PATH` starts with the programs of these conda `prefixes`.
pub fn env_command(context: &StepContext<'_>, user: RunAs, prefixes: &[&str]) -> Command {
    let mut path = OsString::from("PATH=");
    for prefix in prefixes {
        path.push(context.path(prefix).join("bin"));
        path.push(":");
    }
    path.push(std::env::var_os("PATH").unwrap_or_default());
    path.push(":/usr/sbin:/sbin");
    let mut command = context.command_as(user, "env");
    command.arg(path);
    command
}

/// Turns the refusal of `isolated.sh` into [`Error::NotRun`].
pub fn detect_not_run(result: Result) -> Result {
    match result {
        Err(Error::Exit { status, .. }) if status.code() == Some(NOT_RUN_STATUS) => Err(Error::NotRun),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{JobLog, command};

    #[test]
    fn only_the_refusal_to_isolate_counts_as_not_run() {
        let run = |script| detect_not_run(JobLog::terminal().run(command("sh", Path::new(".")).args(["-c", script])));
        assert!(matches!(run("exit 77"), Err(Error::NotRun)));
        assert!(matches!(run("exit 1"), Err(Error::Exit { .. })));
        assert!(run("exit 0").is_ok());
    }
}
