//! Installs the programs and libraries that steps need. Whatever is already installed is left alone.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::error::{Result, WithPath};
use crate::process::{JobLog, command, require_program, root_command};
use crate::workspace::remove_dir;

/// Debian packages that start a service of the same name, or `mariadb`. The tests start their own instances.
const SERVICES: &[&str] = &[
    "containerd",
    "docker-registry",
    "haproxy",
    "mariadb-server",
    "mosquitto",
    "nats-server",
    "postgresql",
    "prometheus",
    "prometheus-alertmanager",
    "rabbitmq-server",
    "redis-server",
];

/// Something that must be installed before a step starts. Directories are relative to the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requirement {
    Debian(&'static [&'static str]),
    /// The `requirements.txt` of this directory, installed into its `.venv`.
    Pip(&'static str),
    /// The `package-lock.json` of this directory, installed into its `node_modules`.
    Npm(&'static str),
    /// Packages from conda-forge, for programs that Debian lacks.
    Conda {
        prefix: &'static str,
        packages: &'static [&'static str],
    },
}

impl Requirement {
    pub fn conda_prefix(self) -> Option<&'static str> {
        match self {
            Self::Conda { prefix, .. } => Some(prefix),
            Self::Debian(_) | Self::Pip(_) | Self::Npm(_) => None,
        }
    }
}

/// Installs all requirements, and returns those that failed. The log has the reasons.
pub fn install_all(root: &Path, log: &JobLog, requirements: &BTreeSet<Requirement>) -> BTreeSet<Requirement> {
    // One apt call for all packages is much faster than one for each step. If it fails, the loop below finds out
    // which steps are affected.
    let debian_packages = requirements.iter().flat_map(|requirement| match requirement {
        Requirement::Debian(packages) => *packages,
        Requirement::Pip(_) | Requirement::Npm(_) | Requirement::Conda { .. } => &[],
    });
    if let Err(error) = install_debian_packages(root, log, &debian_packages.copied().collect::<Vec<_>>()) {
        log.write_line(&format!("error: {error}"));
    }

    let mut failed = BTreeSet::new();
    for &requirement in requirements {
        let result = match requirement {
            Requirement::Debian(packages) => install_debian_packages(root, log, packages),
            Requirement::Pip(directory) => install_pip_requirements(&root.join(directory), log),
            Requirement::Npm(directory) => install_npm_packages(&root.join(directory), log),
            Requirement::Conda { prefix, packages } => install_conda_packages(root, log, &root.join(prefix), packages),
        };
        if let Err(error) = result {
            log.write_line(&format!("error: {error}"));
            failed.insert(requirement);
        }
    }
    failed
}

/// Installs those of `packages` that are missing, and stops the services that they start.
pub fn install_debian_packages(root: &Path, log: &JobLog, packages: &[&str]) -> Result {
    if packages.is_empty() {
        return Ok(());
    }
    require_program("dpkg-query", "this suite needs Debian")?;
    let format = "--showformat=${db:Status-Status} ${Package}\\n";
    let statuses = log.capture(command("dpkg-query", root).args(["--show", format]))?;
    let installed: BTreeSet<_> = statuses.lines().filter_map(|line| line.strip_prefix("installed ")).collect();
    let missing: BTreeSet<_> = packages.iter().copied().filter(|package| !installed.contains(package)).collect();
    if missing.is_empty() {
        return Ok(());
    }

    let apt_get = || {
        let mut apt_get = root_command("apt-get", root);
        apt_get.env("DEBIAN_FRONTEND", "noninteractive");
        apt_get.args(["-qq", "-o", "Acquire::Retries=3", "-o", "DPkg::Lock::Timeout=300", "-o", "Dpkg::Use-Pty=0"]);
        apt_get
    };
    log.run(apt_get().arg("update"))?;
    // Debian's containerd and runc conflict with Docker's own packages, which apt would otherwise remove.
    log.run(apt_get().args(["install", "--yes", "--no-remove", "--no-install-recommends"]).args(&missing))?;
    for &package in SERVICES.iter().filter(|package| missing.contains(*package)) {
        let service = if package == "mariadb-server" { "mariadb" } else { package };
        // This fails in containers, where the service was never started.
        if let Err(error) = log.run(root_command("service", root).args([service, "stop"])) {
            log.write_line(&format!("ignored: {error}"));
        }
    }
    Ok(())
}

fn install_pip_requirements(directory: &Path, log: &JobLog) -> Result {
    let requirements = directory.join("requirements.txt");
    let venv = directory.join(".venv");
    install_once(&venv, &fs::read(&requirements).with_path(&requirements)?, || {
        require_program("python3", "install Python 3.11 or later")?;
        log.run(command("python3", directory).args(["-m", "venv", ".venv"]))?;
        let mut pip = command(venv.join("bin/pip"), directory);
        // Compiling every module to bytecode would take most of the time.
        pip.args(["install", "--quiet", "--no-compile", "--no-deps", "--require-hashes"]);
        log.run(pip.arg("--requirement=requirements.txt"))
    })
}

pub fn install_npm_packages(directory: &Path, log: &JobLog) -> Result {
    let lock_file = directory.join("package-lock.json");
    install_once(&directory.join("node_modules"), &fs::read(&lock_file).with_path(&lock_file)?, || {
        require_program("npm", "install Node.js 20 or later")?;
        log.run(command("npm", directory).args(["ci", "--no-audit", "--no-fund", "--ignore-scripts"]))
    })
}

fn install_conda_packages(root: &Path, log: &JobLog, prefix: &Path, packages: &[&str]) -> Result {
    install_once(prefix, packages.join(" ").as_bytes(), || {
        require_program("micromamba", "see https://mamba.readthedocs.io")?;
        let mut micromamba = command("micromamba", root);
        micromamba.args(["create", "--yes", "--quiet", "--override-channels", "--channel=conda-forge", "--prefix"]);
        log.run(micromamba.arg(prefix).args(packages))
    })
}

/// Recreates `directory` with `install`, unless it was completely installed from the same `specification`.
fn install_once(directory: &Path, specification: &[u8], install: impl FnOnce() -> Result) -> Result {
    let stamp = directory.join(".installed");
    if fs::read(&stamp).is_ok_and(|installed| installed == specification) {
        return Ok(());
    }
    remove_dir(directory)?;
    install()?;
    fs::write(&stamp, specification).with_path(&stamp)
}
