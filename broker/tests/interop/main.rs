//! Tests that need more than Rust: Mosquitto and its clients, Erlang, OpenSSL, and root for `full_disk`.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

mod access_files;
mod access_hashes;
mod certificates;
mod chains;
mod crowded_disks;
mod full_disk;
mod import;
mod tour;

use rollcall_testkit::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
