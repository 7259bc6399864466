//! What is local to one node: its configuration, clocks, metrics, TLS certificates and disk.

pub(crate) mod blocking;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod damage;
pub(crate) mod disk_health;
pub(crate) mod disk_space;
pub(crate) mod downtime;
pub(crate) mod fnv;
pub(crate) mod interruptions;
pub(crate) mod level;
pub(crate) mod low_disk;
pub(crate) mod memory;
pub mod meters;
pub(crate) mod payload_pool;
pub(crate) mod supervisor;
pub(crate) mod task;
pub mod tls;
pub(crate) mod transfer_pacer;
