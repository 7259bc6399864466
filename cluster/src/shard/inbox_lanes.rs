//! One gRPC stream for all inboxes that a node reads from another.
//!
//! A stream takes about 40 KB at its two ends, which is too much for each device. So each reader has only a numbered *lane* on
//! a shared stream, with its own credit. Lanes carry only small messages, so none holds up the others for long, and the
//! stream's buffers stay small. A reader [fetches](super::remote_inbox) everything else.

mod client;
mod server;

pub(super) use client::{InboxLane, InboxLanePool, stream_ended};
pub(crate) use server::serve_inbox_lanes;
