//! Tests that need more than Rust: Mosquitto and its clients, Erlang, OpenSSL, and root for `full_disk`.

mod access_files;
mod access_hashes;
mod certificates;
mod chains;
mod full_disk;
mod import;
mod tour;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
