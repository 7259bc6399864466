//! Asks the operator's server what a client may do (`access.http.acl_url`), and remembers the answers for a while.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_config::access::{GoAuthResponse, HttpFormat};
use sha2::{Digest as _, Sha256};

use super::foreign;
use super::server::Server;
use super::template::{Settings, Template};
use crate::certificate::SUBJECT_ATTRIBUTE;
use crate::rules::without_group;
use crate::{Attributes, Authorizer, ClientAuthorizer, Refusal, Who, Wish};

/// Answers that one connection remembers. When there are more, it forgets them all.
const MOST: usize = 4_096;

pub struct HttpAuthorizer {
    server: Server,
    template: Template,
    /// `None`: the server answers as for EMQX.
    go_auth: Option<GoAuthResponse>,
    keep: Duration,
}

impl HttpAuthorizer {
    /// `None` if no URL is configured.
    ///
    /// # Errors
    /// What is wrong with the settings.
    pub fn new(config: &config::Authenticator) -> Result<Option<Arc<Self>>, String> {
        let Some(url) = &config.acl_url else { return Ok(None) };
        let go_auth = (config.format == HttpFormat::GoAuth).then_some(config.response);
        let template = Template::new(Settings {
            key: "access.http.acl_url",
            url: url.expose(),
            method: config.acl_method,
            headers: &config.acl_headers,
            body: &config.acl_body,
            token: config.token.as_ref(),
            usual: &["username", "clientid", "topic", if go_auth.is_some() { "acc" } else { "action" }],
            special: &["topic", "action", "qos", "retain", "access", "acc", "client_attrs."],
        })?;
        Ok(Some(Arc::new(HttpAuthorizer {
            server: Server::new(config, false),
            template,
            go_auth,
            keep: config.acl_cache,
        })))
    }
}

impl Authorizer for HttpAuthorizer {
    fn for_client(self: Arc<Self>, client: Who<'_>, allows_by_default: bool) -> Arc<dyn ClientAuthorizer> {
        Arc::new(Permissions::new(self, client, allows_by_default))
    }
}

/// What the server says about one connection.
struct Permissions {
    authorizer: Arc<HttpAuthorizer>,
    /// The values of placeholders.
    client: Attributes,
    /// Decides where the server answers `ignore`.
    allows: bool,
    /// By a digest, as topics may be long.
    known: Mutex<HashMap<[u8; 32], (Instant, bool)>>,
}

impl Permissions {
    fn new(authorizer: Arc<HttpAuthorizer>, who: Who<'_>, allows: bool) -> Self {
        let mut client = Attributes::from([
            ("clientid".into(), who.client_id.into()),
            ("peerhost".into(), who.address.to_canonical().to_string()),
        ]);
        // The server would believe any name.
        client.extend(who.username.filter(|_| who.is_proven).map(|name| ("username".into(), name.into())));
        for (name, value) in who.attributes.into_iter().flatten() {
            if let Some(name) = name.strip_prefix("Claim.") {
                client.insert(format!("client_attrs.{name}"), value.clone());
            } else if name == "Certificate.Subject.CN" {
                client.insert("cert_common_name".into(), value.clone());
            } else if name == SUBJECT_ATTRIBUTE {
                client.insert("cert_subject".into(), value.clone());
            }
        }
        Permissions { authorizer, client, allows, known: Mutex::default() }
    }

    /// # Errors
    /// [`Refusal::Busy`] if the server does not answer.
    async fn ask(&self, wish: Wish<'_>) -> Result<bool, Refusal> {
        let HttpAuthorizer { server, template, go_auth, .. } = &*self.authorizer;
        let Some(values) = self.values(wish) else { return Ok(true) };
        let value = |name: &str| {
            let of_wish = values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
            of_wish.or_else(|| self.client.get(name).map(String::as_str))
        };
        // Servers for go-auth are never asked about a client without a username.
        let request = template.request(&value).filter(|_| go_auth.is_none() || self.client.contains_key("username"));
        let Some(request) = request else { return Ok(false) };
        let asking = server.ask(template.key, request, |reply| match go_auth {
            Some(response) => foreign::go_auth(&reply, *response),
            None => foreign::emqx(&reply).map(|(result, _)| result.unwrap_or(self.allows)),
        });
        let is_allowed = asking.await?;
        let mut known = self.known.lock();
        if known.len() >= MOST {
            known.clear();
        }
        known.insert(digest(&values), (Instant::now(), is_allowed));
        Ok(is_allowed)
    }

    /// The placeholders of a wish; `None` if the server is not asked about such wishes.
    fn values<'a>(&self, wish: Wish<'a>) -> Option<[(&'static str, &'a str); 6]> {
        let is_go_auth = self.authorizer.go_auth.is_some();
        let (action, access, acc, topic, qos, retain) = match wish {
            Wish::Publish { topic, qos, retain } => ("publish", "2", "2", topic, qos, retain),
            // Mosquitto asks with the group of a shared subscription, EMQX without it.
            Wish::Subscribe { filter, qos } => {
                ("subscribe", "1", "4", if is_go_auth { filter } else { without_group(filter) }, qos, false)
            }
            Wish::Receive { topic, qos, retain } if is_go_auth => ("receive", "1", "1", topic, qos, retain),
            Wish::Receive { .. } | Wish::Connect => return None,
        };
        let qos = ["0", "1", "2"][qos as usize];
        let retain = if retain { "true" } else { "false" };
        Some([("action", action), ("access", access), ("acc", acc), ("qos", qos), ("retain", retain), ("topic", topic)])
    }
}

impl ClientAuthorizer for Permissions {
    fn cached(&self, request: Wish<'_>) -> Option<bool> {
        let Some(values) = self.values(request) else { return Some(true) };
        let (at, is_allowed) = *self.known.lock().get(&digest(&values))?;
        (at.elapsed() < self.authorizer.keep).then_some(is_allowed)
    }

    fn authorize<'a>(&'a self, request: Wish<'a>) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(self.ask(request))
    }

    /// The server would get the same requests for both.
    fn is_equivalent(&self, newer: &dyn ClientAuthorizer) -> bool {
        (newer as &dyn Any).downcast_ref::<Self>().is_some_and(|newer| newer.client == self.client)
    }
}

fn digest(values: &[(&str, &str)]) -> [u8; 32] {
    values.iter().fold(Sha256::new(), |digest, (_, value)| digest.chain_update(value)).finalize().into()
}
