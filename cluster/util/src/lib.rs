//! Helpers that both the cluster and the broker need, and that know neither of them.

pub mod addresses;
pub mod cache;
pub mod clock;
pub mod glob;
pub mod pem;
pub mod percent;
pub mod retry;
pub mod spreadsheet;
pub mod supervisor;
pub mod template;
pub mod text;
