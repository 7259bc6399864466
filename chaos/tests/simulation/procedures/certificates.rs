//! TLS between the nodes, and the replacement of their authority.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ED25519};
use tokio::time::sleep;

use super::ProcedureRun;
use super::nodes::MAX_NODES;
use crate::hosts;

/// Longer than a paused node takes to reload its files.
const RELOAD_TIME: Duration = Duration::from_secs(7);

type Authority = CertifiedIssuer<'static, KeyPair>;

/// The files of `cluster.tls`. Ed25519 signatures have a fixed length, so a seed always sends the same number of bytes.
pub struct NodeCertificates {
    dir: PathBuf,
    authority: Authority,
}

impl NodeCertificates {
    /// Creates an authority and certificates in the new directory `dir`, and configures all nodes with them.
    pub fn install(dir: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir(&dir)?;
        for node in 0..MAX_NODES {
            hosts::configure(node, "cluster.tls.ca", dir.join("ca.pem").display());
            hosts::configure(node, "cluster.tls.cert", dir.join(format!("{node}.pem")).display());
            hosts::configure(node, "cluster.tls.key", dir.join(format!("{node}.key")).display());
            hosts::configure(node, "cluster.tls.reload_interval", "1s");
        }
        let certificates = NodeCertificates { dir, authority: new_authority()? };
        certificates.trust(&[&certificates.authority])?;
        certificates.issue_to_nodes()?;
        Ok(certificates)
    }

    fn trust(&self, authorities: &[&Authority]) -> anyhow::Result<()> {
        let bundle: String = authorities.iter().map(|authority| authority.pem()).collect();
        Ok(fs::write(self.dir.join("ca.pem"), bundle)?)
    }

    fn issue_to_nodes(&self) -> anyhow::Result<()> {
        for node in 0..MAX_NODES {
            let key = KeyPair::generate_for(&PKCS_ED25519)?;
            let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &self.authority)?;
            fs::write(self.dir.join(format!("{node}.pem")), certificate.pem())?;
            fs::write(self.dir.join(format!("{node}.key")), key.serialize_pem())?;
        }
        Ok(())
    }
}

fn new_authority() -> anyhow::Result<Authority> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "nodes");
    Ok(CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ED25519)?)?)
}

impl ProcedureRun<'_> {
    /// Trusts both authorities, uses the new certificates, and drops the old authority. After each step, a node restarts,
    /// so that it needs new connections to the others.
    pub(super) async fn replace_certificates(&mut self) -> anyhow::Result<()> {
        self.disturb();
        let mut certificates = self.certificates.take().context("the nodes do not use TLS")?;
        let old_authority = std::mem::replace(&mut certificates.authority, new_authority()?);
        certificates.trust(&[&old_authority, &certificates.authority])?;
        self.restart_a_node_after_reload().await?;
        certificates.issue_to_nodes()?;
        self.restart_a_node_after_reload().await?;
        certificates.trust(&[&certificates.authority])?;
        self.certificates = Some(certificates);
        self.restart_a_node_after_reload().await
    }

    async fn restart_a_node_after_reload(&mut self) -> anyhow::Result<()> {
        sleep(RELOAD_TIME).await;
        self.nodes.restart(self.nodes.any_member(), || ()).await
    }
}
