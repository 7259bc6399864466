//! Generates the gRPC client and server of `node.proto`, without protoc. The message types come from `rollcall-schema`.

use std::io;

const SCHEMA_DIR: &str = "schema/proto";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={SCHEMA_DIR}");
    let files = protox::compile(["node.proto"], [SCHEMA_DIR]).map_err(io::Error::other)?;
    let mut generator = tonic_prost_build::configure();
    for package in ["message", "node", "roster", "shard"] {
        generator = generator.extern_path(format!(".rollcall.{package}.v1"), format!("::rollcall_schema::{package}"));
    }
    generator.compile_fds(files)
}
