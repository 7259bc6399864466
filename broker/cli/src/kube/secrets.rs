//! Secrets that a release needs before its pods can start. What is in them is never lost: nodes and clients trust it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::distr::{Alphanumeric, SampleString as _};
use rollcall_certs::{self as certs, Authority, Certificate, Subject, Use, key_of};
use rollcall_util::pem::Contents;
use serde_json::{Value, json};

use super::api::{Api, SECRETS};
use super::error::Error;

/// How long a certificate is valid: as long as its authority, because it is only replaced when the release changes.
const LASTS: Duration = Duration::from_secs(3_650 * DAY);
/// A certificate that expires sooner is replaced.
const SOON: Duration = Duration::from_secs(365 * DAY);
const DAY: u64 = 24 * 3_600;
const TOKEN_LENGTH: usize = 40;

/// No tool that installs the release may delete these Secrets, although they are not among its manifests. Helm reads the
/// first annotation, Argo CD the others.
const KEPT: [(&str, &str); 3] = [
    ("helm.sh/resource-policy", "keep"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

/// A Secret with an authority and a certificate.
#[derive(Clone, Debug)]
pub struct Certified {
    pub secret: String,
    pub hosts: Vec<String>,
}

/// A Secret with tokens under these keys.
#[derive(Clone, Debug)]
pub struct Tokens {
    pub secret: String,
    pub keys: Vec<String>,
}

impl Certified {
    pub fn provide(&self, api: &Api) -> Result<(), Error> {
        let found = Found::get(api, &self.secret)?;
        let mut new = BTreeMap::new();
        let (cert, key) = match (found.value("ca.crt")?, found.value("ca.key")?) {
            (Some(cert), Some(key)) => (cert, key),
            _ if found.value("tls.crt")?.is_some() => return Err(Error::NotOurs(self.secret.clone())),
            _ => {
                let made = Authority::create()?;
                new.extend([("ca.crt", made.cert.clone()), ("ca.key", made.key.clone())]);
                (made.cert, made.key)
            }
        };
        let authority = Authority::new(&self.parse("ca.crt", &cert)?, key_of(&self.place("ca.key"), &key)?)?;
        let known = found.value("tls.crt")?.map(|cert| self.parse("tls.crt", &cert)).transpose()?;
        if !known.is_some_and(|known| self.is_good(&known, &authority)) {
            let uses = vec![Use::Server, Use::Client];
            let subject = Subject { name: self.secret.clone(), hosts: self.hosts.clone(), uses };
            let issued = authority.issue(&subject, LASTS)?;
            new.extend([("tls.crt", issued.cert), ("tls.key", issued.key)]);
        }
        found.add(api, &new)
    }

    /// For the same hosts, and valid for a while, or for as long as a new one would be.
    fn is_good(&self, known: &Certificate, authority: &Authority) -> bool {
        let hosts = |hosts: &[String]| hosts.iter().cloned().collect::<BTreeSet<_>>();
        let end = (SystemTime::now() + SOON).min(authority.end(LASTS));
        hosts(&known.subject.hosts) == hosts(&self.hosts) && known.ends >= end
    }

    fn parse(&self, key: &str, text: &str) -> Result<Certificate, certs::Error> {
        let place = self.place(key);
        Certificate::parse(&place, &Contents::new(&place, text))
    }

    /// What errors call a value.
    fn place(&self, key: &str) -> PathBuf {
        PathBuf::from(format!("Secret {}, {key}", self.secret))
    }
}

impl Tokens {
    pub fn provide(&self, api: &Api) -> Result<(), Error> {
        let found = Found::get(api, &self.secret)?;
        let mut new = BTreeMap::new();
        for key in &self.keys {
            if found.value(key)?.is_none() {
                new.insert(key.as_str(), Alphanumeric.sample_string(&mut rand::rng(), TOKEN_LENGTH));
            }
        }
        found.add(api, &new)
    }
}

/// A Secret as it is in Kubernetes; null if there is none.
struct Found<'a> {
    name: &'a str,
    object: Value,
}

impl<'a> Found<'a> {
    fn get(api: &Api, name: &'a str) -> Result<Self, Error> {
        Ok(Found { name, object: api.get(SECRETS, name)?.unwrap_or_default() })
    }

    fn value(&self, key: &str) -> Result<Option<String>, Error> {
        let Some(text) = self.object["data"][key].as_str().filter(|text| !text.is_empty()) else { return Ok(None) };
        let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let damaged = || Error::Damaged { secret: self.name.to_owned(), key: key.to_owned() };
        decoded.map(Some).ok_or_else(damaged)
    }

    /// Adds values, and sees to it that the Secret stays.
    fn add(&self, api: &Api, new: &BTreeMap<&str, String>) -> Result<(), Error> {
        let name = self.name;
        let data: BTreeMap<_, _> = new.iter().map(|(key, value)| (key, STANDARD.encode(value))).collect();
        let annotations = BTreeMap::from(KEPT);
        if self.object.is_null() {
            let metadata = json!({ "name": name, "annotations": annotations });
            let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data });
            api.create(SECRETS, &secret)?;
            println!("created the Secret {name}");
            return Ok(());
        }
        let metadata = &self.object["metadata"];
        let is_kept = KEPT.iter().all(|(key, value)| metadata["annotations"][key] == *value);
        if data.is_empty() && is_kept {
            println!("the Secret {name} is complete");
            return Ok(());
        }
        let metadata = json!({ "resourceVersion": metadata["resourceVersion"], "annotations": annotations });
        api.merge(SECRETS, name, &json!({ "metadata": metadata, "data": data }))?;
        let added: Vec<&str> = new.keys().copied().collect();
        println!("changed the Secret {name}: {}", if added.is_empty() { "it stays".into() } else { added.join(", ") });
        Ok(())
    }
}
