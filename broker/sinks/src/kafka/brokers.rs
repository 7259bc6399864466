//! How to reach the brokers of a Kafka cluster, and how to sign in there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_outbound::{SecretUrl, web};
use rskafka::BackoffConfig;
use rskafka::client::{Client, ClientBuilder, Credentials, OauthBearerCredentials, OauthCallback, SaslConfig};
use rustls::ClientConfig;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use crate::definition::{Sasl, Sink};
use crate::tls;

/// Connections are opened anew after this time, to find new partitions and to show a new token.
pub const RENEW: Duration = Duration::from_secs(300);
/// For how long the library repeats a request by itself, such as while a partition gets a new leader.
const RETRIES: Duration = Duration::from_secs(2);
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Characters in the name of a topic, as in Kafka.
const LONGEST_TOPIC: usize = 249;

pub struct Brokers {
    addresses: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
    sink: Sink,
}

impl Brokers {
    /// # Errors
    /// What is wrong with the sink.
    pub fn new(sink: &Sink) -> Result<Self, String> {
        let (addresses, tls) = tls::servers(sink, "kafka", [9092, 9093])?;
        let is_oauth = sink.sasl == Some(Sasl::OAuthBearer);
        if sink
            .token_url
            .as_ref()
            .is_some_and(|url| !is_oauth || !web::is_url(url.expose()) || !web::is_private(url.expose()))
        {
            return Err("token_url: it is for the sasl mechanism oauthbearer, and begins with https://".into());
        }
        let needs_username = sink.sasl.is_some() && (!is_oauth || sink.token_url.is_some());
        if sink.sasl.is_some() != sink.secret.is_some() || needs_username != sink.username.is_some() {
            return Err("to sign in, give sasl, username and secret; for a fixed token, only sasl and secret".into());
        }
        Ok(Brokers { addresses, tls, sink: sink.clone() })
    }

    /// # Errors
    /// Why no broker can be used.
    pub async fn connect(&self) -> Result<Client, String> {
        let backoff = BackoffConfig { max_backoff: RETRIES / 4, deadline: Some(RETRIES), ..BackoffConfig::default() };
        let mut builder = ClientBuilder::new(self.addresses.clone()).client_id("rollcall").backoff_config(backoff);
        if let Some(tls) = &self.tls {
            builder = builder.tls_config(tls.clone());
        }
        if let Some(mechanism) = self.sink.sasl {
            builder = builder.sasl_config(self.sasl(mechanism).await?);
        }
        builder.build().await.map_err(|error| described(&error))
    }

    async fn sasl(&self, mechanism: Sasl) -> Result<SaslConfig, String> {
        let Sink { username, secret, token_url, scope, .. } = self.sink.clone();
        let credentials = Credentials::new(username.unwrap_or_default(), secret.unwrap_or_default());
        let token = match (mechanism, token_url) {
            (Sasl::Plain, _) => return Ok(SaslConfig::Plain(credentials)),
            (Sasl::ScramSha256, _) => return Ok(SaslConfig::ScramSha256(credentials)),
            (Sasl::ScramSha512, _) => return Ok(SaslConfig::ScramSha512(credentials)),
            (Sasl::OAuthBearer, None) => credentials.password,
            (Sasl::OAuthBearer, Some(url)) => {
                let asking = spawn_blocking(move || token(&url, &credentials, scope.as_deref()));
                asking.await.map_err(|error| error.to_string())??
            }
        };
        let callback: OauthCallback = Arc::new(move || Box::pin(std::future::ready(Ok(token.clone()))));
        Ok(SaslConfig::Oauthbearer(OauthBearerCredentials { callback, authz_id: None, bearer_kvs: Vec::new() }))
    }
}

/// Asks for a token with the client credentials grant [RFC 6749 §4.4]. This blocks.
fn token(url: &SecretUrl, client: &Credentials, scope: Option<&str>) -> Result<String, String> {
    #[derive(Deserialize)]
    struct Answer {
        access_token: String,
    }
    let [id, secret] = [&client.username, &client.password].map(|text| web::encoded(text));
    let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("{id}:{secret}")));
    let form = [("grant_type", "client_credentials")].into_iter().chain(scope.map(|scope| ("scope", scope)));
    let answer = web::agent(TOKEN_TIMEOUT).post(url.expose()).header("authorization", basic).send_form(form);
    let body = web::read(url, answer).map_err(|error| error.to_string())?;
    let answer: Answer = serde_json::from_slice(&body).map_err(|_| format!("{url} answers without an access_token"))?;
    Ok(answer.access_token)
}

/// How many partitions each topic has.
pub async fn partitions(client: &Client) -> Result<BTreeMap<String, u32>, String> {
    let topics = client.list_topics().await.map_err(|error| described(&error))?;
    let counted = topics.into_iter().map(|topic| (topic.name, topic.partitions.len() as u32));
    Ok(counted.filter(|(_, count)| *count > 0).collect())
}

pub fn is_topic_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

/// # Errors
/// Why Kafka allows no topic with this name.
pub fn check_topic(name: &str) -> Result<(), String> {
    if name.len() <= LONGEST_TOPIC && name.bytes().all(is_topic_byte) && !["", ".", ".."].contains(&name) {
        return Ok(());
    }
    Err(format!("the name of a Kafka topic has 1 to {LONGEST_TOPIC} of the characters a-z A-Z 0-9 . _ -"))
}

/// The cause, without the library's remarks about its retries.
pub fn described(error: &rskafka::client::error::Error) -> String {
    let text = error.to_string();
    text.rsplit("Source: ").next().unwrap_or_default().to_owned()
}
