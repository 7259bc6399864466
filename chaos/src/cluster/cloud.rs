//! The cloud profile: disks that take milliseconds to sync, zones that are a millisecond apart, and TLS between the nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::disk::{compile_shared_library, path_to_string};

/// What each sync takes in addition to the local disk's time.
const SYNC_DELAY: Duration = Duration::from_millis(4);
/// The delay in each direction between two nodes. The relay's timer adds up to another millisecond.
pub(super) const LINK_DELAY: Duration = Duration::from_millis(1);

/// Returns the environment variables that slow down the syncs of a process.
pub(super) fn slow_sync_env() -> Vec<(String, String)> {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    let library = LIBRARY.get_or_init(|| compile_shared_library("slowsync", include_str!("../../disk/slowsync.c")));
    vec![
        ("LD_PRELOAD".into(), path_to_string(library)),
        ("SLOW_SYNC_MICROSECONDS".into(), SYNC_DELAY.as_micros().to_string()),
    ]
}

/// Writes an authority and a certificate for all nodes into `dir`, and returns the settings that use them.
pub(super) fn create_tls_settings(dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "nodes");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &authority)?;
    let mut settings = Vec::new();
    for (name, pem) in [("ca", authority.pem()), ("cert", certificate.pem()), ("key", key.serialize_pem())] {
        let path = dir.join(format!("cluster-{name}.pem"));
        fs::write(&path, pem)?;
        settings.push(format!("cluster.tls.{name}={}", path.display()));
    }
    Ok(settings)
}
