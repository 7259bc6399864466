//! Finds the keys, such as client ids or topics, with the most traffic in the last minute, in bounded memory.
//!
//! [`TopSketch`] counts on one node, and [`Ranking`] combines the results of several. This is a crate of its own so
//! that debug builds can optimize it: every message passes through it.

mod counts;
mod ranking;
mod sketch;
#[cfg(test)]
mod tests;

pub use counts::{Measure, SLOT_DURATION};
pub use ranking::Ranking;
pub use sketch::{KeyRun, TopSketch, shorten_key};
