//! The gRPC service between nodes: [`node_client`] and [`node_server`], generated from `cluster/schema/proto/node.proto`.
//!
//! It is not in `rollcall-schema`, so that the state machines do not depend on tonic.

#![allow(clippy::all, clippy::unwrap_used, clippy::too_many_lines, reason = "generated code")]

tonic::include_proto!("rollcall.node.v1");
