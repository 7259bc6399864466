//! Creates the Secrets that a Helm release needs before its pods can start.
//!
//! Existing authorities and tokens are never replaced, because nodes and clients already trust them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::distr::{Alphanumeric, SampleString as _};
use rollcall_commands::certs::{
    self, CertificateAuthority, CertificateFile, CertificateSubject, KeyPurpose, parse_private_key,
};
use rollcall_x509::pem::PemFile;
use serde_json::{Value, json};

use super::api::{KubeClient, SECRETS};
use super::error::KubeError;

/// Validity of an issued certificate: about as long as the CA's, because certificates are only replaced when the Helm
/// release changes.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(3_650 * SECONDS_PER_DAY);
/// A certificate that expires within this time is replaced.
const RENEWAL_WINDOW: Duration = Duration::from_secs(365 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 24 * 3_600;
const TOKEN_LENGTH: usize = 40;

/// Annotations that keep deployment tools from deleting these Secrets, which are not among the release's manifests.
/// Helm reads the first, and Argo CD the others.
const KEEP_ANNOTATIONS: [(&str, &str); 3] = [
    ("helm.sh/resource-policy", "keep"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

/// A Secret that should hold a CA and a certificate for `hosts`.
#[derive(Clone, Debug)]
pub struct CertificateSecret {
    pub secret: String,
    pub hosts: Vec<String>,
}

/// A Secret that should hold a random token under each of `keys`.
#[derive(Clone, Debug)]
pub struct TokenSecret {
    pub secret: String,
    pub keys: Vec<String>,
}

impl CertificateSecret {
    /// Creates the CA if it is missing, and issues a certificate unless a current one exists.
    pub fn reconcile(&self, api: &KubeClient) -> Result<(), KubeError> {
        let stored = StoredSecret::get(api, &self.secret)?;
        let mut new_values = BTreeMap::new();
        let (cert, key) = match (stored.value("ca.crt")?, stored.value("ca.key")?) {
            (Some(cert), Some(key)) => (cert, key),
            _ if stored.value("tls.crt")?.is_some() => return Err(KubeError::UnmanagedSecret(self.secret.clone())),
            _ => {
                let generated = CertificateAuthority::generate()?;
                new_values.extend([("ca.crt", generated.cert.clone()), ("ca.key", generated.key.clone())]);
                (generated.cert, generated.key)
            }
        };
        let label = self.error_label("ca.crt");
        let authority = CertificateAuthority::new(
            &label,
            &PemFile::new(&label, cert.as_str()),
            parse_private_key(&self.error_label("ca.key"), &key)?,
        )?;
        let existing = stored.value("tls.crt")?.map(|cert| self.parse_certificate("tls.crt", &cert)).transpose()?;
        if !existing.is_some_and(|existing| self.is_current(&existing, &authority)) {
            let purposes = vec![KeyPurpose::Server, KeyPurpose::Client];
            let subject = CertificateSubject { name: self.secret.clone(), hosts: self.hosts.clone(), purposes };
            let issued = authority.issue_with_new_key(&subject, CERTIFICATE_VALIDITY)?;
            new_values.extend([("tls.crt", issued.cert), ("tls.key", issued.key)]);
        }
        stored.upsert(api, &new_values)
    }

    /// Returns whether `existing` can be kept: it names the same hosts, and is valid beyond the renewal window or as
    /// long as the CA.
    fn is_current(&self, existing: &CertificateFile, authority: &CertificateAuthority) -> bool {
        let hosts = |hosts: &[String]| hosts.iter().cloned().collect::<BTreeSet<_>>();
        let min_expiry = (SystemTime::now() + RENEWAL_WINDOW).min(authority.capped_expiry(CERTIFICATE_VALIDITY));
        hosts(&existing.subject.hosts) == hosts(&self.hosts) && existing.not_after >= min_expiry
    }

    fn parse_certificate(&self, key: &str, text: &str) -> Result<CertificateFile, certs::CertsError> {
        let error_label = self.error_label(key);
        CertificateFile::parse(&error_label, &PemFile::new(&error_label, text))
    }

    /// Returns the pseudo-path by which error messages refer to one value of the Secret.
    fn error_label(&self, key: &str) -> PathBuf {
        PathBuf::from(format!("Secret {}, {key}", self.secret))
    }
}

impl TokenSecret {
    /// Generates the tokens that are missing.
    pub fn reconcile(&self, api: &KubeClient) -> Result<(), KubeError> {
        let stored = StoredSecret::get(api, &self.secret)?;
        let mut new_values = BTreeMap::new();
        for key in &self.keys {
            if stored.value(key)?.is_none() {
                new_values.insert(key.as_str(), Alphanumeric.sample_string(&mut rand::rng(), TOKEN_LENGTH));
            }
        }
        stored.upsert(api, &new_values)
    }
}

/// The current state of a Secret in Kubernetes.
struct StoredSecret<'a> {
    name: &'a str,
    /// The API object, or null if the Secret does not exist.
    object: Value,
}

impl<'a> StoredSecret<'a> {
    fn get(api: &KubeClient, name: &'a str) -> Result<Self, KubeError> {
        Ok(StoredSecret { name, object: api.get(SECRETS, name)?.unwrap_or_default() })
    }

    /// Returns the decoded value under `key`, or `None` if it is missing or empty.
    fn value(&self, key: &str) -> Result<Option<String>, KubeError> {
        let Some(text) = self.object["data"][key].as_str().filter(|text| !text.is_empty()) else { return Ok(None) };
        let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let invalid_value = || KubeError::InvalidSecretValue { secret: self.name.to_owned(), key: key.to_owned() };
        decoded.map(Some).ok_or_else(invalid_value)
    }

    /// Creates or patches the Secret, so that it has `new_values` and the [`KEEP_ANNOTATIONS`].
    fn upsert(&self, api: &KubeClient, new_values: &BTreeMap<&str, String>) -> Result<(), KubeError> {
        let name = self.name;
        let data: BTreeMap<_, _> = new_values.iter().map(|(key, value)| (key, STANDARD.encode(value))).collect();
        let annotations = BTreeMap::from(KEEP_ANNOTATIONS);
        if self.object.is_null() {
            let metadata = json!({ "name": name, "annotations": annotations });
            let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data });
            api.create(SECRETS, &secret)?;
            println!("created the Secret {name}");
            return Ok(());
        }
        let metadata = &self.object["metadata"];
        let has_keep_annotations = KEEP_ANNOTATIONS.iter().all(|(key, value)| metadata["annotations"][key] == *value);
        if data.is_empty() && has_keep_annotations {
            println!("the Secret {name} is complete");
            return Ok(());
        }
        let metadata = json!({ "resourceVersion": metadata["resourceVersion"], "annotations": annotations });
        api.merge_patch(SECRETS, name, &json!({ "metadata": metadata, "data": data }))?;
        let added: Vec<&str> = new_values.keys().copied().collect();
        println!("changed the Secret {name}: {}", if added.is_empty() { "it stays".into() } else { added.join(", ") });
        Ok(())
    }
}
