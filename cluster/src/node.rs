//! This node by itself: its configuration, clocks, certificates and disk.

pub(crate) mod downtime;
pub(crate) mod blocking;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod damage;
pub(crate) mod disk;
pub(crate) mod disk_health;
pub mod meters;
pub(crate) mod disk_space;
pub mod tls;
