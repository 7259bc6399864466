//! Tokens for SASL/OAUTHBEARER: a fixed one, one from an OAuth server, or a signed request for IAM access to Amazon MSK.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use chrono::Utc;
use rdkafka::client::NativeClient;
use rollcall_outbound::web::{self, WebError};
use rollcall_outbound::{SecretUrl, aws};
use rollcall_util::clock::wall_ms;
use rollcall_util::percent;
use serde::Deserialize;
use serde_json::Value;

use crate::definition::{SaslMechanism, Sink};
use crate::kafka::ffi;
use crate::kafka::msk::{presigned_msk_url, region_in};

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
    usable_until: Option<Instant>,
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
        Some(TokenRefresher { source, extensions: sink.sasl_extensions.clone(), refresh_at: None, usable_until: None })
    }

    pub fn is_due(&self) -> bool {
        self.refresh_at.is_none_or(|at| at <= Instant::now())
    }

    /// Returns until when the client may log in with its token, which is shortly before that expires.
    pub fn usable_until(&self) -> Option<Instant> {
        self.usable_until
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
        self.usable_until = Some(Instant::now() + lifetime * 3 / 4);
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
                let url = presigned_msk_url(&aws::load_credentials()?, &region, Utc::now(), DEFAULT_LIFETIME);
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
