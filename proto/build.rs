//! Compiles the node-to-node schema without protoc.

use std::io;

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=schema");
    let schema = ["schema/roster.proto", "schema/shard.proto", "schema/node.proto", "schema/backup.proto"];
    let files = protox::compile(schema, ["schema"]).map_err(io::Error::other)?;
    // Few messages have properties, and all of them are moved several times on their way to another node.
    tonic_prost_build::configure().bytes(".").boxed(".rollcall.message.v1.Message.properties").compile_fds(files)
}
