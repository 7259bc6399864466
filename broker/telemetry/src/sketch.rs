//! Finds the keys, such as client ids or topics, with the most traffic in the last minute or up to 30 days, in bounded memory.
//!
//! [`TopSketch`] counts on one node, and [`Ranking`] combines the results of several.

mod archive;
mod counts;
mod ranking;
#[cfg(test)]
mod tests;
mod top;

pub use counts::{Measure, SLOT_DURATION};
pub use ranking::Ranking;
pub use top::{KeyRun, TopSketch, shorten_key};
