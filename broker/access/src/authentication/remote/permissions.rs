//! Authorization by the operator's own HTTP server (`access.http.acl_url`), with a cache for each connection.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_config::access::{GoAuthResponseMode, HttpFormat};
use rollcall_util::cache::{LruCache, lru_cache};
use sha2::{Digest as _, Sha256};

use super::server::AuthServerClient;
use super::template::{RequestTemplate, RequestTemplateConfig};
use super::{HttpAuthConfigError, compat};
use crate::certificate::SUBJECT_ATTRIBUTE;
use crate::permissions::split_share_prefix;
use crate::{AccessRequest, Authorizer, ClientAttributes, ClientAuthorizer, Principal, Refusal};

/// The capacity of each connection's cache of decisions.
const MAX_CACHED_DECISIONS: usize = 4_096;

/// Authorizes publishes, subscriptions and deliveries by sending a request to an HTTP server.
pub struct HttpAuthorizer {
    pub server: Arc<AuthServerClient>,
    template: RequestTemplate,
    /// The response format of a mosquitto-go-auth server, or `None` for EMQX's format.
    go_auth: Option<GoAuthResponseMode>,
    cache_ttl: Duration,
}

impl HttpAuthorizer {
    /// Creates the authorizer, or returns `None` if `access.http.acl_url` is not set.
    ///
    /// # Errors
    /// Fails if the request template is invalid.
    pub fn new(config: &config::HttpAuthSection) -> Result<Option<Arc<Self>>, HttpAuthConfigError> {
        let Some(url) = &config.acl_url else { return Ok(None) };
        let go_auth = (config.format == HttpFormat::GoAuth).then_some(config.response_mode);
        let template = RequestTemplate::new(RequestTemplateConfig {
            config_key: "access.http.acl_url",
            url: url.expose(),
            method: config.acl_method,
            headers: &config.acl_headers,
            body: &config.acl_body,
            token: config.token.as_ref(),
            default_fields: &["username", "clientid", "topic", if go_auth.is_some() { "acc" } else { "action" }],
            extra_placeholders: &["topic", "action", "qos", "retain", "access", "acc", "client_attrs."],
        })?;
        Ok(Some(Arc::new(HttpAuthorizer {
            server: AuthServerClient::new(config, false)?,
            template,
            go_auth,
            cache_ttl: config.acl_cache_ttl,
        })))
    }
}

impl Authorizer for HttpAuthorizer {
    fn for_client(self: Arc<Self>, client: Principal<'_>, allows_by_default: bool) -> Arc<dyn ClientAuthorizer> {
        Arc::new(HttpClientAuthorizer::new(self, client, allows_by_default))
    }
}

/// Requests and caches the server's decisions for one connection.
struct HttpClientAuthorizer {
    authorizer: Arc<HttpAuthorizer>,
    /// The values of the template placeholders that describe the client.
    placeholders: ClientAttributes,
    /// The decision to use when the server responds with `ignore`.
    allows_by_default: bool,
    /// Decisions and when they were made. The key is a hash, because topics can be long.
    cache: Mutex<LruCache<[u8; 32], (Instant, bool)>>,
}

impl HttpClientAuthorizer {
    fn new(authorizer: Arc<HttpAuthorizer>, principal: Principal<'_>, allows_by_default: bool) -> Self {
        let mut placeholders = ClientAttributes::from([
            ("clientid".into(), principal.client_id.into()),
            ("peerhost".into(), principal.address.to_canonical().to_string()),
        ]);
        // Only send a proven username, because the server would trust any name.
        if let Some(username) = principal.username.filter(|_| principal.is_proven) {
            placeholders.insert("username".into(), username.into());
        }
        for (name, value) in principal.attributes.into_iter().flatten() {
            if let Some(name) = name.strip_prefix("Claim.") {
                placeholders.insert(format!("client_attrs.{name}"), value.clone());
            } else if name == "Certificate.Subject.CN" {
                placeholders.insert("cert_common_name".into(), value.clone());
            } else if name == SUBJECT_ATTRIBUTE {
                placeholders.insert("cert_subject".into(), value.clone());
            }
        }
        let cache = Mutex::new(lru_cache(MAX_CACHED_DECISIONS));
        HttpClientAuthorizer { authorizer, placeholders, allows_by_default, cache }
    }

    /// Requests a decision from the server and caches it.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if the server is unavailable.
    async fn request_decision(&self, access_request: AccessRequest<'_>) -> Result<bool, Refusal> {
        let HttpAuthorizer { server, template, go_auth, .. } = &*self.authorizer;
        let Some(values) = self.request_placeholders(access_request) else { return Ok(true) };
        let value = |name: &str| {
            let of_request = values.iter().find(|(candidate, _)| *candidate == name).map(|(_, value)| *value);
            of_request.or_else(|| self.placeholders.get(name).map(String::as_str))
        };
        // mosquitto-go-auth never sends a request for a client without a username.
        let request =
            template.render(&value).filter(|_| go_auth.is_none() || self.placeholders.contains_key("username"));
        let Some(request) = request else { return Ok(false) };
        let client_name = value("username").or(value("clientid")).unwrap_or_default();
        let pending = server.request(template.config_key, client_name, request, |reply| match go_auth {
            Some(response) => compat::parse_go_auth_response(&reply, *response),
            None => compat::parse_emqx_response(&reply).map(|(result, _)| result.unwrap_or(self.allows_by_default)),
        });
        let is_allowed = pending.await?;
        self.cache.lock().put(cache_key(&values), (Instant::now(), is_allowed));
        Ok(is_allowed)
    }

    /// Returns the placeholder values that describe `access_request`, or `None` if the server is not consulted for this
    /// kind of request.
    fn request_placeholders<'a>(&self, access_request: AccessRequest<'a>) -> Option<[(&'static str, &'a str); 6]> {
        let is_go_auth = self.authorizer.go_auth.is_some();
        let (action, access, acc, topic, qos, retain) = match access_request {
            AccessRequest::Publish { topic, qos, retain } => ("publish", "2", "2", topic, qos, retain),
            // Mosquitto sends a shared subscription with its `$share/GROUP/` prefix, EMQX without it.
            AccessRequest::Subscribe { filter, qos } => {
                ("subscribe", "1", "4", if is_go_auth { filter } else { split_share_prefix(filter).filter }, qos, false)
            }
            AccessRequest::Receive { topic, qos, retain } if is_go_auth => ("receive", "1", "1", topic, qos, retain),
            AccessRequest::Receive { .. } | AccessRequest::Connect => return None,
        };
        let qos = ["0", "1", "2"][qos as usize];
        let retain = if retain { "true" } else { "false" };
        Some([("action", action), ("access", access), ("acc", acc), ("qos", qos), ("retain", retain), ("topic", topic)])
    }
}

impl ClientAuthorizer for HttpClientAuthorizer {
    fn cached(&self, request: AccessRequest<'_>) -> Option<bool> {
        let Some(values) = self.request_placeholders(request) else { return Some(true) };
        let (cached_at, is_allowed) = *self.cache.lock().get(&cache_key(&values))?;
        (cached_at.elapsed() < self.authorizer.cache_ttl).then_some(is_allowed)
    }

    fn authorize<'a>(&'a self, request: AccessRequest<'a>) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(self.request_decision(request))
    }

    /// Returns whether `newer` would send the same requests to the server.
    fn is_equivalent(&self, newer: &dyn ClientAuthorizer) -> bool {
        (newer as &dyn Any).downcast_ref::<Self>().is_some_and(|newer| newer.placeholders == self.placeholders)
    }
}

fn cache_key(values: &[(&str, &str)]) -> [u8; 32] {
    values.iter().fold(Sha256::new(), |digest, (_, value)| digest.chain_update(value)).finalize().into()
}
