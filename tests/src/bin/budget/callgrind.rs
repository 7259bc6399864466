//! A node that valgrind counts for.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rollcall_tests::binary::rollcall;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{command, succeed};
use tempfile::TempDir;

#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub instructions: f64,
    /// How often memory was asked for.
    pub allocations: f64,
}

impl Counts {
    pub fn each(self, of: f64) -> Self {
        self.times(1.0 / of)
    }

    pub fn times(self, factor: f64) -> Self {
        Counts { instructions: self.instructions * factor, allocations: self.allocations * factor }
    }

    pub fn without(self, other: &Counts) -> Self {
        Counts {
            instructions: self.instructions - other.instructions,
            allocations: self.allocations - other.allocations,
        }
    }

    fn read(text: &str) -> Self {
        let mut names = HashMap::new();
        let mut counts = Counts::default();
        let mut caller = "";
        let mut callee = "";
        for line in text.lines() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = resolve(&mut names, name),
                Some(("cfn", name)) => callee = resolve(&mut names, name),
                Some(("calls", rest)) if asks_for_memory(caller, callee) => {
                    let times = rest.split(' ').next().and_then(|times| times.parse::<f64>().ok());
                    counts.allocations += times.expect("a number of calls");
                }
                Some(("totals", total)) => {
                    counts.instructions = total.trim().parse().expect("a number of instructions")
                }
                _ => {}
            }
        }
        assert!(counts.instructions > 0.0 && !names.is_empty(), "valgrind has counted nothing");
        counts
    }
}

/// A name is written out once, with a number that stands for it from then on.
fn resolve<'a>(names: &mut HashMap<&'a str, &'a str>, written: &'a str) -> &'a str {
    match written.split_once(' ') {
        Some((number, name)) => {
            names.insert(number, name);
            name
        }
        None => names.get(written).copied().unwrap_or_default(),
    }
}

/// Calls from outside of the allocator, to whichever of its functions.
fn asks_for_memory(caller: &str, callee: &str) -> bool {
    let is_allocators = |name: &str| name.trim_start_matches('_').starts_with("mi_");
    is_allocators(callee) && callee.contains("alloc") && !is_allocators(caller)
}

pub struct Counted {
    cluster: TestCluster,
    folder: TempDir,
}

impl Counted {
    pub async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let program = folder.path().join("rollcall");
        let counts = folder.path().join("counts");
        // With several worker threads, the count would depend on which of them happens to find work.
        let script = format!(
            "#!/bin/sh\nTOKIO_WORKER_THREADS=1 exec valgrind --tool=callgrind --callgrind-out-file={} {} \"$@\"\n",
            counts.display(),
            rollcall().display()
        );
        std::fs::write(&program, script).expect("a script");
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).expect("it can be run");
        let cluster = TestCluster::start_changed(1, &[], |spec| spec.program = Some(program.clone())).await;
        Counted { cluster, folder }
    }

    pub fn mqtt(&self) -> SocketAddr {
        self.cluster.nodes[0].mqtt()
    }

    async fn tell(&self, what: &str) {
        succeed(command("vgdb", &[&format!("--pid={}", self.cluster.nodes[0].pid()), what])).await;
    }

    /// Counts from nothing again.
    pub async fn reset(&self) {
        self.tell("zero").await;
    }

    /// What it has counted since. `profile`: where to keep the counts of each function.
    pub async fn counts(&self, profile: Option<PathBuf>) -> Counts {
        self.tell("dump").await;
        let files = std::fs::read_dir(self.folder.path()).expect("the folder is there");
        let files: Vec<PathBuf> = files.map(|file| file.expect("a file").path()).collect();
        let written = files
            .iter()
            .find(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("counts.")));
        let written = written.expect("valgrind has written what it has counted");
        let text = std::fs::read_to_string(written).expect("it is text");
        std::fs::remove_file(written).expect("it can go");
        if let Some(profile) = profile {
            std::fs::create_dir_all(profile.parent().expect("a folder")).expect("the folder can be made");
            std::fs::write(profile, &text).expect("the profile can be written");
        }
        Counts::read(&text)
    }
}
