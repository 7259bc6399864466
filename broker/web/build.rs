//! Makes the pages that are part of the program.
//!
//! The live page of `page/` is made with Node.js. Without it, or without the packages that it is made with, the program is built all
//! the same, with a page that says so.

#[path = "build/manual.rs"]
mod manual;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const LEFT_OUT: &str = "<!doctype html><html lang=\"en\"><title>Rollcall</title><h1>Rollcall</h1>
<p>This program was built without its live page, for which Node.js and npm have to be there. Everything it shows is at hand by
<code>rollcall top</code>, <code>rollcall ctl</code> and <a href=\"/api/v1/openapi.json\">/api/v1</a>.</p></html>";

fn main() {
    for part in ["page/src", "page/build.js", "page/package-lock.json"] {
        println!("cargo::rerun-if-changed={part}");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    manual::make(&out.join("manual")).expect("the runbooks can be read, and the folder for what is built written to");
    let out = out.join("page");
    if let Err(why) = make(&out) {
        println!("cargo::warning=the program is built without its live page: {why}");
        // A file that is never there: the next build tries again.
        println!("cargo::rerun-if-changed=page/made");
        leave_out(&out).expect("the folder for what is built can be written to");
    }
}

fn make(out: &Path) -> io::Result<()> {
    let (wanted, installed) = (fs::read("page/package-lock.json")?, "page/node_modules/.installed");
    if fs::read(installed).ok().as_ref() != Some(&wanted) {
        let options = ["--ignore-scripts", "--no-audit", "--no-fund", "--fetch-retries=1", "--fetch-timeout=20000"];
        run("npm", &[&["ci"], &options[..]].concat())?;
        fs::write(installed, wanted)?;
    }
    run("node", &["build.js", &out.display().to_string()])
}

fn run(program: &str, arguments: &[&str]) -> io::Result<()> {
    let ran = Command::new(program).args(arguments).current_dir("page").output();
    let output = ran.map_err(|cause| io::Error::other(format!("{program}: {cause}")))?;
    let last = |text: &[u8]| String::from_utf8_lossy(text).lines().last().unwrap_or_default().to_owned();
    if output.status.success() { Ok(()) } else { Err(io::Error::other(format!("{program}: {}", last(&output.stderr)))) }
}

fn leave_out(out: &Path) -> io::Result<()> {
    fs::create_dir_all(out)?;
    fs::write(out.join("index.html"), LEFT_OUT)?;
    ["page.js", "page.css", "icon.svg"].iter().try_for_each(|name| fs::write(out.join(name), ""))
}
