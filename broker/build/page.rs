//! Bundles the web UI with Node.js. The sources are copied to `OUT_DIR` first, so that npm never writes to the source
//! tree.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

const SOURCE_DIR: &str = "page";
const LOCK_FILE: &str = "package-lock.json";
const BUILD_INPUTS: [&str; 5] = ["src", "build.js", "package.json", LOCK_FILE, "tsconfig.json"];

const PLACEHOLDER_HTML: &str = "<!doctype html><html lang=\"en\"><title>Rollcall</title><h1>Rollcall</h1>
<p>This program was built without its live page, for which Node.js and npm have to be there. Everything it shows is at hand by
<code>rollcall top</code>, <code>rollcall ctl</code> and <a href=\"/api/v1/openapi.json\">/api/v1</a>.</p></html>";

/// Writes the page's files, or placeholders for them, to `out_dir/page`.
pub fn build(out_dir: &Path) -> io::Result<()> {
    for input in BUILD_INPUTS {
        println!("cargo::rerun-if-changed={SOURCE_DIR}/{input}");
    }
    let page_dir = out_dir.join("page");
    let Err(error) = bundle(&out_dir.join("page-sources"), &page_dir) else { return Ok(()) };
    println!("cargo::warning=building without the live page: {error}");
    println!(
        "cargo::warning=to add it, install Node.js and npm, run `cargo clean -p rollcall` with the same profile, and build again"
    );
    fs::create_dir_all(&page_dir)?;
    fs::write(page_dir.join("index.html"), PLACEHOLDER_HTML)?;
    ["page.js", "page.css", "icon.svg"].iter().try_for_each(|name| fs::write(page_dir.join(name), ""))
}

/// Copies the sources to `work_dir`, installs the npm packages there if the lock file has changed, and builds the UI
/// into `page_dir`.
fn bundle(work_dir: &Path, page_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(work_dir)?;
    for input in BUILD_INPUTS {
        replace_with_copy(&Path::new(SOURCE_DIR).join(input), &work_dir.join(input))?;
    }
    let lock = fs::read(work_dir.join(LOCK_FILE))?;
    let installed_lock = work_dir.join("node_modules/.installed");
    if fs::read(&installed_lock).ok().as_ref() != Some(&lock) {
        let options = ["--ignore-scripts", "--no-audit", "--no-fund", "--fetch-retries=1", "--fetch-timeout=20000"];
        run_command(Command::new("npm").arg("ci").args(options).current_dir(work_dir))?;
        fs::write(installed_lock, lock)?;
    }
    run_command(Command::new("node").arg("build.js").arg(page_dir).current_dir(work_dir))
}

/// Replaces `target` with a copy of a file or a directory.
fn replace_with_copy(source: &Path, target: &Path) -> io::Result<()> {
    if !source.is_dir() {
        // Not `fs::copy`: the copy of a read-only source could not be replaced by the next build.
        return fs::write(target, fs::read(source)?);
    }
    if target.exists() {
        fs::remove_dir_all(target)?;
    }
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        replace_with_copy(&entry.path(), &target.join(entry.file_name()))?;
    }
    Ok(())
}

/// Runs a command. On failure, the error has the program's name and the last line of its standard error.
fn run_command(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program}: {}", stderr.lines().last().unwrap_or_default())))
}
