//! Why an import stops.

use std::fmt::Display;
use std::path::PathBuf;

use rollcall_certs as certs;
use rollcall_config::Problems;
use rollcall_core::node::NodeStartError;
use rollcall_ctl as ctl;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{place}: {why}; nothing was imported")]
    Input { place: String, why: String },
    #[error("{} exists and has other content: remove it, or choose another folder; nothing was written", .0.display())]
    Exists(PathBuf),
    #[error(transparent)]
    Write(#[from] certs::Error),
    #[error("the configuration was written, but you have to correct it before a node can start\n{0}")]
    Configuration(#[from] Problems),
    #[error("the configuration was written, but you have to correct it before a node can start\n{0}")]
    NodeStart(#[from] NodeStartError),
    #[error("the configuration was written, but you have to correct it before a node can start\n{reason}")]
    Bridge { reason: String },
    #[error("{0}\nThe import is not complete. If you run it again, it continues where it stopped")]
    Cluster(#[from] ctl::Error),
}

impl Error {
    pub(super) fn at(place: impl Display, why: impl Display) -> Self {
        Error::Input { place: place.to_string(), why: why.to_string() }
    }
}
