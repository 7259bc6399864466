//! TLS towards Kafka, PostgreSQL and other brokers.

#[cfg(feature = "postgres")]
mod unverified;

use std::sync::Arc;

use rollcall_outbound::SecretUrl;
use rollcall_outbound::web::SYSTEM_AUTHORITIES;
use rollcall_util::pem::Contents;
use rustls::crypto::ring;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};

use super::definition::Sink;

/// # Errors
/// What is wrong with the sink's `ca`, `cert` or `cert_key`.
pub fn client(sink: &Sink) -> Result<ClientConfig, String> {
    let authorities = if let Some(ca) = sink.ca.as_deref() {
        Contents::new("ca", ca).authorities().map_err(|error| error.to_string())?
    } else {
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(SYSTEM_AUTHORITIES.iter().cloned());
        authorities
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let builder = builder.with_root_certificates(authorities);
    match (sink.cert.as_deref(), sink.cert_key.as_deref()) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(cert), Some(key)) => {
            let pair = Contents::new("cert", cert).with_key(&Contents::new("cert_key", key));
            let pair = SingleCertAndKey::from(pair.map_err(|error| error.to_string())?);
            Ok(builder.with_client_cert_resolver(Arc::new(pair)))
        }
        _ => Err("a client certificate needs both the certificate and its key".into()),
    }
}

/// Encrypts without finding out who the server is.
#[cfg(feature = "postgres")]
pub fn accept_any_certificate(config: &mut ClientConfig) {
    config.dangerous().set_certificate_verifier(Arc::new(unverified::AnyServer::default()));
}

/// The `host:port` addresses in a URL such as `kafka://a,b:9093`, and TLS if the scheme ends with a further `s`. `ports`
/// are the usual ones without and with TLS.
///
/// # Errors
/// What is wrong with the URL or the certificates.
pub fn servers(sink: &Sink, scheme: &str, ports: [u16; 2]) -> Result<(Vec<String>, Option<Arc<ClientConfig>>), String> {
    let wrong = || format!("url: write it as {scheme}://HOST:PORT, or {scheme}s://HOST:PORT for TLS, without a user");
    let (is_tls, hosts) =
        match sink.url.as_ref().map(SecretUrl::expose).and_then(|url| url.strip_prefix(scheme)?.split_once("://")) {
            Some(("", hosts)) => (false, hosts),
            Some(("s", hosts)) => (true, hosts),
            _ => return Err(wrong()),
        };
    if !is_tls && (sink.ca.is_some() || sink.cert.is_some() || sink.cert_key.is_some()) {
        return Err(format!("url: certificates are only used with {scheme}s://"));
    }
    let address = |written: &str| {
        let (host, port) = match written.rsplit_once(':').filter(|_| !written.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (written, ports[usize::from(is_tls)]),
        };
        let is_host = !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b));
        is_host.then(|| format!("{host}:{port}"))
    };
    let addresses: Option<_> = hosts.trim_end_matches('/').split(',').map(str::trim).map(address).collect();
    Ok((addresses.ok_or_else(wrong)?, is_tls.then(|| client(sink).map(Arc::new)).transpose()?))
}
