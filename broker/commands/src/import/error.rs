//! The error type of `rollcall import`.

use std::fmt::Display;
use std::path::PathBuf;

use rollcall_config::ConfigErrors;
use rollcall_core::node::NodeStartError;

use crate::{certs, ctl};

/// Why an import failed. Each message says how far the import got.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file of the source broker is unreadable or invalid.
    #[error("{location}: {reason}; nothing was imported")]
    Input { location: String, reason: String },
    #[error("{} exists and has other content: remove it, or choose another folder; nothing was written", .0.display())]
    OutputExists(PathBuf),
    #[error(transparent)]
    Write(#[from] certs::CertsError),
    #[error("the configuration was written, but you have to correct it before a node can start\n{0}")]
    Configuration(#[from] ConfigErrors),
    #[error("the configuration was written, but you have to correct it before a node can start\n{0}")]
    NodeStart(#[from] NodeStartError),
    #[error("the configuration was written, but you have to correct it before a node can start\n{0}")]
    Bridge(rollcall_sinks::bridge::BridgeConfigError),
    #[error("{0}\nThe import is not complete. If you run it again, it continues where it stopped")]
    Cluster(#[from] ctl::CtlError),
}

impl ImportError {
    /// Creates the error for an unreadable or invalid input at `location`.
    pub(super) fn input(location: impl Display, reason: impl Display) -> Self {
        ImportError::Input { location: location.to_string(), reason: reason.to_string() }
    }
}
