//! Tokens for SASL/OAUTHBEARER: a fixed one, one from an OAuth server, or a signed request for IAM access to Amazon MSK.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use chrono::{DateTime, Utc};
use rdkafka::client::NativeClient;
use ring::hmac;
use rollcall_outbound::web::{self, WebError};
use rollcall_outbound::{SecretUrl, aws};
use rollcall_util::clock::wall_ms;
use rollcall_util::percent;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::ffi;
use crate::definition::{SaslMechanism, Sink};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of tokens whose server states none, and of tokens for Amazon MSK.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(900);
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const MAX_LIFETIME_SECONDS: u64 = 86_400;

/// A token for SASL/OAUTHBEARER cannot be obtained.
#[derive(Debug, thiserror::Error)]
pub enum KafkaTokenError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error("{0} answers without an access_token")]
    Missing(SecretUrl),
    #[error(transparent)]
    Aws(#[from] aws::AwsCredentialsError),
    #[error("the region of Amazon MSK is not in the broker's name: set AWS_REGION")]
    NoRegion,
    #[error("the token or sasl_extensions contain characters that SASL/OAUTHBEARER does not allow")]
    Malformed,
}

#[derive(Clone)]
enum TokenSource {
    Fixed(String),
    ClientCredentials { url: SecretUrl, id: String, secret: String, scope: Option<String> },
    AwsMskIam { broker: String },
}

/// Fetches SASL/OAUTHBEARER tokens for one Kafka client before they expire.
#[derive(Clone)]
pub struct TokenRefresher {
    source: TokenSource,
    extensions: BTreeMap<String, String>,
    refresh_at: Option<Instant>,
}

impl TokenRefresher {
    /// Creates the refresher, or returns `None` if the sink's mechanism uses no tokens. `broker` is any of its
    /// addresses.
    pub fn new(sink: &Sink, broker: &str) -> Option<Self> {
        let secret = sink.secret.clone().unwrap_or_default();
        let source = match (sink.sasl?, sink.token_url.clone()) {
            (SaslMechanism::Plain | SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512, _) => return None,
            (SaslMechanism::OAuthBearer, None) => TokenSource::Fixed(secret),
            (SaslMechanism::OAuthBearer, Some(url)) => {
                let id = sink.username.clone().unwrap_or_default();
                TokenSource::ClientCredentials { url, id, secret, scope: sink.scope.clone() }
            }
            (SaslMechanism::AwsMskIam, _) => TokenSource::AwsMskIam { broker: broker.to_owned() },
        };
        Some(TokenRefresher { source, extensions: sink.sasl_extensions.clone(), refresh_at: None })
    }

    pub fn is_due(&self) -> bool {
        self.refresh_at.is_none_or(|at| at <= Instant::now())
    }

    /// Gives the client a new token if a refresh is due. This blocks.
    ///
    /// # Errors
    /// Fails if no token can be fetched, or the client rejects it.
    pub fn refresh(&mut self, client: &NativeClient) -> Result<(), KafkaTokenError> {
        if !self.is_due() {
            return Ok(());
        }
        let (token, lifetime) = self.source.fetch()?;
        if !ffi::set_token(client, &token, wall_ms() + lifetime.as_millis() as u64, &self.extensions) {
            return Err(KafkaTokenError::Malformed);
        }
        self.refresh_at = Some(Instant::now() + MAX_REFRESH_INTERVAL.min(lifetime / 2));
        Ok(())
    }
}

impl TokenSource {
    /// Returns a token and its lifetime.
    fn fetch(&self) -> Result<(String, Duration), KafkaTokenError> {
        match self {
            TokenSource::Fixed(token) => Ok((token.clone(), DEFAULT_LIFETIME)),
            TokenSource::ClientCredentials { url, id, secret, scope } => {
                request_token(url, id, secret, scope.as_deref())
            }
            TokenSource::AwsMskIam { broker } => {
                let region = region_in(broker).or_else(aws::region).ok_or(KafkaTokenError::NoRegion)?;
                let url = presigned_msk_url(&aws::load_credentials()?, &region, Utc::now());
                Ok((BASE64_URL_SAFE_NO_PAD.encode(url + "&User-Agent=rollcall"), DEFAULT_LIFETIME))
            }
        }
    }
}

/// Requests a token with the OAuth client credentials grant [RFC 6749 §4.4].
fn request_token(
    url: &SecretUrl,
    id: &str,
    secret: &str,
    scope: Option<&str>,
) -> Result<(String, Duration), KafkaTokenError> {
    #[derive(Deserialize)]
    struct TokenResponse {
        access_token: String,
        /// Seconds. Some servers write them as a string.
        #[serde(default)]
        expires_in: Value,
    }
    let basic =
        format!("Basic {}", BASE64_STANDARD.encode(format!("{}:{}", percent::encode(id), percent::encode(secret))));
    let form = [("grant_type", "client_credentials")].into_iter().chain(scope.map(|scope| ("scope", scope)));
    let response = web::agent(REQUEST_TIMEOUT).post(url.expose()).header("authorization", basic).send_form(form);
    let response: TokenResponse = serde_json::from_slice(&web::read_ok_body(url, response)?)
        .map_err(|_| KafkaTokenError::Missing(url.clone()))?;
    let seconds = response.expires_in.as_u64().or_else(|| response.expires_in.as_str()?.parse().ok());
    let lifetime = seconds.map(|seconds| Duration::from_secs(seconds.clamp(1, MAX_LIFETIME_SECONDS)));
    Ok((response.access_token, lifetime.unwrap_or(DEFAULT_LIFETIME)))
}

/// Extracts the AWS region from a host name such as `b-1.fleet.c2.kafka.eu-central-1.amazonaws.com`.
fn region_in(broker: &str) -> Option<String> {
    let (before, _) = broker.split_once(".amazonaws.com")?;
    before.rsplit('.').next().map(str::to_owned)
}

/// Builds the URL for the action `kafka-cluster:Connect`, presigned with AWS Signature Version 4. The broker forwards
/// it to IAM.
fn presigned_msk_url(credentials: &aws::AwsCredentials, region: &str, now: DateTime<Utc>) -> String {
    const ALGORITHM: &str = "AWS4-HMAC-SHA256";
    let host = format!("kafka.{region}.amazonaws.com");
    let time = now.format("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{region}/kafka-cluster/aws4_request", now.format("%Y%m%d"));
    // Sorted by name, as the signature requires.
    let parameters = [
        ("Action", Some("kafka-cluster:Connect".to_owned())),
        ("X-Amz-Algorithm", Some(ALGORITHM.to_owned())),
        ("X-Amz-Credential", Some(format!("{}/{scope}", credentials.access_key_id))),
        ("X-Amz-Date", Some(time.clone())),
        ("X-Amz-Expires", Some(DEFAULT_LIFETIME.as_secs().to_string())),
        ("X-Amz-Security-Token", credentials.session_token.clone()),
        ("X-Amz-SignedHeaders", Some("host".to_owned())),
    ];
    let query = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", percent::encode(&value?))));
    let query = query.collect::<Vec<_>>().join("&");
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hex::encode(Sha256::digest("")));
    let to_sign = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hex::encode(Sha256::digest(request)));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = scope.split('/').fold(format!("AWS4{}", credentials.secret_access_key).into_bytes(), sign);
    format!("https://{host}/?{query}&X-Amz-Signature={}", hex::encode(sign(key, &to_sign)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with the signature that aws-msk-iam-sasl-signer-python computes for the same credentials and time.
    #[test]
    fn msk_signature_matches_the_aws_signer() {
        let credentials = aws::AwsCredentials {
            access_key_id: "AKIDEXAMPLE".into(),
            secret_access_key: "secret/key+1".into(),
            session_token: Some("session/token+1==".into()),
        };
        let region = region_in("b-1.fleet.abc123.c2.kafka.eu-central-1.amazonaws.com:9098")
            .expect("host should contain a region");
        let url = presigned_msk_url(&credentials, &region, "2026-12-26T07:15:35Z".parse().expect("invalid time"));
        assert!(url.starts_with("https://kafka.eu-central-1.amazonaws.com/?Action=kafka-cluster%3AConnect&"), "{url}");
        assert!(
            url.ends_with("X-Amz-Signature=b52faede899879e7d90893e7af9996347810f7b019569c4814ec6b1ab9849d64"),
            "{url}"
        );
    }
}
