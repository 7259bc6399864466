//! Certificates that the `openssl` command makes, as in mosquitto-tls(7) and in guides for Let's Encrypt.

use std::fs;
use std::sync::Arc;

use rollcall_testkit::external::{command, run_successfully};
use rollcall_testkit::import::LegacyHost;
use rollcall_x509::{CertificateProfile, ChainVerifier, ServerVerifier, TrustedCertificates};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SupportedProtocolVersion};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

const NEW_KEY_ARGS: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const CA_SETTINGS: &str = "[ca]\ndefault_ca = own\n[own]\ndatabase = index.txt\ndefault_md = sha256\ndefault_crl_days = 30\n\
    new_certs_dir = .\nrand_serial = yes\npolicy = any\n[any]\ncommonName = supplied\n";

/// A directory with `NAME.crt` and `NAME.key` for each certificate.
pub struct OpensslPki(LegacyHost);

impl OpensslPki {
    /// Creates these certificates with their keys:
    ///
    /// | name | issuer | notes |
    /// |---|---|---|
    /// | `root`, `other-root` | itself | both have the same subject |
    /// | `issuer` | `root` | an intermediate |
    /// | `server` | `issuer` | version 3, for localhost and 127.0.0.1; `fullchain.crt` has both |
    /// | `old-server` | `root` | version 1, `CN=localhost` |
    /// | `ann`, `revoked`, `expired` | `root` | version 1; `root.crl` lists `revoked` |
    /// | `pump` | `root` | version 3, with a longer subject |
    /// | `forged` | `other-root` | version 1, `CN=ann` |
    pub async fn new() -> Self {
        let pki = OpensslPki(LegacyHost::new());
        for root in ["root", "other-root"] {
            pki.issue_self_signed(root, "/CN=root").await;
        }
        pki.issue("issuer", "/CN=issuer", "root", "basicConstraints=critical,CA:TRUE").await;
        pki.issue("server", "/CN=server", "issuer", "subjectAltName=DNS:localhost,IP:127.0.0.1").await;
        pki.issue("old-server", "/CN=localhost", "root", "").await;
        pki.issue("pump", "/C=DE/O=Example, Inc./CN=pump", "root", "basicConstraints=CA:FALSE").await;
        pki.issue("forged", "/CN=ann", "other-root", "").await;
        for name in ["ann", "revoked", "expired"] {
            pki.issue(name, &format!("/CN={name}"), "root", "").await;
        }
        pki.0.write("ca.cnf", CA_SETTINGS);
        pki.0.write("index.txt", "");
        let expire = "-batch -notext -in expired.csr -out expired.crt -startdate 200101000000Z -enddate 210101000000Z";
        for action in [expire, "-revoke revoked.crt", "-gencrl -out root.crl"] {
            pki.run_openssl(&format!("ca -config ca.cnf -cert root.crt -keyfile root.key {action}"), &[]).await;
        }
        pki.0.write("fullchain.crt", &(pki.0.read("server.crt") + &pki.0.read("issuer.crt")));
        pki.0.write("bundle.crt", &(pki.0.read("root.crt") + &pki.0.read("issuer.crt")));
        pki
    }

    pub fn path(&self, file: &str) -> String {
        self.0.path(file).display().to_string()
    }

    /// Runs `openssl` and returns its output. `line` is split at spaces, and the arguments in `more` are passed
    /// unchanged.
    pub async fn run_openssl(&self, line: &str, more: &[&str]) -> String {
        let mut openssl = command("openssl", &line.split(' ').chain(more.iter().copied()).collect::<Vec<_>>());
        openssl.current_dir(self.0.path(""));
        String::from_utf8(run_successfully(openssl).await.stdout).expect("invalid UTF-8")
    }

    pub async fn issue_self_signed(&self, name: &str, subject: &str) {
        self.run_openssl(&format!("req -x509 {NEW_KEY_ARGS} -keyout {name}.key -out {name}.crt -subj"), &[subject])
            .await;
    }

    /// Creates `NAME.key` and `NAME.crt`, signed by `issuer`. Without extensions, the certificate is of version 1.
    pub async fn issue(&self, name: &str, subject: &str, issuer: &str, extensions: &str) {
        let request = format!("req {NEW_KEY_ARGS} -utf8 -multivalue-rdn -keyout {name}.key -out {name}.csr -subj");
        self.run_openssl(&request, &[subject]).await;
        self.0.write("extensions", extensions);
        let more: &[&str] = if extensions.is_empty() { &[] } else { &["-extfile", "extensions"] };
        self.run_openssl(
            &format!("x509 -req -in {name}.csr -CA {issuer}.crt -CAkey {issuer}.key -out {name}.crt"),
            more,
        )
        .await;
        let der = self.read_certificate(name);
        let version = X509Certificate::from_der(&der).expect("failed to parse certificate").1.version();
        assert_eq!(version == X509Version::V1, extensions.is_empty(), "this needs an OpenSSL before 3.2");
    }

    pub fn read_certificate(&self, name: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(&fs::read(self.path(&format!("{name}.crt"))).expect("failed to read file"))
            .expect("failed to read PEM")
    }

    /// Builds a client configuration that trusts only `root`. `identity` names a certificate and a key, which need not
    /// match.
    pub fn client_config(
        &self,
        version: &'static SupportedProtocolVersion,
        identity: Option<(&str, &str)>,
    ) -> Arc<ClientConfig> {
        let trusted = TrustedCertificates::parse(&[self.read_certificate("root")]).expect("invalid root certificate");
        let chain = ChainVerifier { profile: CertificateProfile::Legacy, ..ChainVerifier::new(trusted) };
        let builder = ServerVerifier::new(chain).into_client_config(&[version]).expect("unsupported protocol version");
        let Some((certificate, key)) = identity else { return Arc::new(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{key}.key"))).expect("failed to read key");
        let certified = CertifiedKey::new(
            vec![self.read_certificate(certificate)],
            ring::sign::any_supported_type(&key).expect("unsupported key type"),
        );
        Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified))))
    }
}
