//! Small helpers that both the cluster and the broker use, and that depend on neither.

pub mod addresses;
pub mod blocking;
pub mod bucket;
pub mod cache;
pub mod clock;
pub mod dns;
pub mod future;
pub mod long_work;
pub mod net;
pub mod open_files;
pub mod percent;
pub mod retry;
pub mod template;
pub mod text;
pub mod throttle;
pub mod watch;

pub use rollcall_proto::glob;
