//! The operator's own HTTP server, which is asked who a client is.

mod foreign;
pub mod permissions;
mod server;
mod template;

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_config::access::{GoAuthResponse, HttpFormat, HttpMethod};
use rollcall_outbound::SecretUrl;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use serde_json::Map;
use sha2::{Digest as _, Sha256};
use ureq::http::Request;

use crate::{Attributes, Policy, Proof, Refusal};
use server::Server;
use template::{Settings, Template};

const URL: &str = "access.http.url";
/// Answers that are cached. When there are more, the cache is emptied.
const MOST: usize = 1 << 16;

/// The body of a request in our own format, as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct Question {
    pub client_id: String,
    pub username: Option<String>,
    /// Bytes that are not UTF-8 are replaced.
    pub password: Option<String>,
    pub address: IpAddr,
    /// The common name in the client's certificate.
    #[serde(skip)]
    pub common_name: Option<String>,
    /// The whole subject of that certificate.
    #[serde(skip)]
    pub subject: Option<String>,
}

/// The body of a response.
#[derive(Clone, Debug, Deserialize)]
struct Answer {
    result: Verdict,
    /// Replaces the username that the client has given.
    username: Option<String>,
    /// The values of `${Claim.…}` in policies.
    #[serde(default)]
    attributes: Attributes,
    #[serde(default)]
    policies: Vec<Policy>,
    /// Milliseconds since 1970.
    expires_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Allow,
    Deny,
    /// The next method decides.
    Ignore,
}

type Decision = Result<Option<Proof>, Refusal>;

enum Format {
    Own { url: SecretUrl, token: Option<config::Secret> },
    Emqx(Template),
    GoAuth { user: Template, superuser: Option<Template>, response: GoAuthResponse },
}

impl Format {
    fn new(config: &config::Authenticator, url: &SecretUrl) -> Result<Self, String> {
        let settings = Settings {
            key: URL,
            url: url.expose(),
            method: config.method,
            headers: &config.headers,
            body: &config.body,
            token: config.token.as_ref(),
            usual: &["username", "password", "clientid"],
            special: &["password"],
        };
        if config.format != HttpFormat::GoAuth
            && (config.superuser_url.is_some() || config.response != GoAuthResponse::Status)
        {
            return Err("access.http.superuser_url and response need access.http.format = go-auth".into());
        }
        let has_template = config.method != HttpMethod::Post || !config.headers.is_empty() || !config.body.is_empty();
        match config.format {
            HttpFormat::Rollcall if has_template => {
                Err("access.http.method, headers and body need access.http.format = emqx or go-auth".into())
            }
            HttpFormat::Rollcall => Ok(Format::Own { url: url.clone(), token: config.token.clone() }),
            HttpFormat::Emqx => Template::new(settings).map(Format::Emqx),
            HttpFormat::GoAuth => {
                let superuser = config.superuser_url.as_ref().map(|url| {
                    Template::new(Settings {
                        key: "access.http.superuser_url",
                        url: url.expose(),
                        body: &[],
                        usual: &["username"],
                        ..settings
                    })
                });
                Ok(Format::GoAuth {
                    user: Template::new(settings)?,
                    superuser: superuser.transpose()?,
                    response: config.response,
                })
            }
        }
    }
}

pub struct Remote {
    server: Server,
    format: Format,
    keep: Duration,
    /// Random for each run: the cache holds keyed hashes, and no passwords.
    key: [u8; 32],
    known: Mutex<HashMap<[u8; 32], (Instant, Decision)>>,
}

impl Remote {
    /// `None` if no URL is configured.
    ///
    /// # Errors
    /// What is wrong with the settings.
    pub fn new(config: &config::Authenticator) -> Result<Option<Self>, String> {
        let Some(url) = &config.url else { return Ok(None) };
        Ok(Some(Remote {
            server: Server::new(config, config.format == HttpFormat::Rollcall),
            format: Format::new(config, url)?,
            keep: config.cache,
            key: rand::random(),
            known: Mutex::default(),
        }))
    }

    /// `None` if the server leaves the decision to the next method.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]; [`Refusal::Busy`] if the server does not answer.
    pub async fn judge(&self, question: Question) -> Decision {
        let key = self.digest(&question);
        if let Some((at, decision)) = self.known.lock().get(&key)
            && at.elapsed() < self.keep
        {
            return decision.clone();
        }
        let decision = match &self.format {
            Format::Own { url, token } => self.ask_own(url, token.as_ref(), &question).await,
            Format::Emqx(template) => self.ask_emqx(template, &question).await,
            Format::GoAuth { user, superuser, response } => {
                self.ask_go_auth(user, superuser.as_ref(), *response, &question).await
            }
        };
        if matches!(decision, Err(Refusal::Busy)) {
            return decision;
        }
        let mut known = self.known.lock();
        if known.len() >= MOST {
            known.clear();
        }
        known.insert(key, (Instant::now(), decision.clone()));
        decision
    }

    fn digest(&self, question: &Question) -> [u8; 32] {
        let mut digest = Sha256::new_with_prefix(self.key);
        let Question { client_id, username, password, address, subject, .. } = question;
        for part in
            [Some(client_id), username.as_ref(), password.as_ref(), subject.as_ref(), Some(&address.to_string())]
        {
            // Each part with its length, so that different questions never give the same bytes.
            let length = part.map_or(u64::MAX, |part| part.len() as u64);
            digest.update(length.to_le_bytes());
            digest.update(part.map(String::as_bytes).unwrap_or_default());
        }
        digest.finalize().into()
    }

    async fn ask_own(&self, url: &SecretUrl, token: Option<&config::Secret>, question: &Question) -> Decision {
        let mut request = Request::post(url.expose()).header("content-type", "application/json");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {}", &**token));
        }
        let request = request.body(serde_json::to_vec(question).unwrap_or_default());
        let request = request.map_err(|error| self.server.failed(&format!("{URL}: {error}")))?;
        let asking = self.server.ask(URL, request, |reply| match reply.status {
            200 => serde_json::from_slice(&reply.body)
                .map(Some)
                .map_err(|error| format!("the answer is not understood: {error}")),
            status @ 400..500 => {
                self.server.log_client_error(URL, &format!("it answers {status}"));
                Ok(None)
            }
            status => Err(format!("it answers {status}")),
        });
        decide(asking.await?.ok_or(Refusal::NotAuthenticated)?)
    }

    async fn ask_emqx(&self, template: &Template, question: &Question) -> Decision {
        match self.server.ask(URL, question.request(template)?, |reply| foreign::emqx(&reply)).await? {
            (Some(true), fields) => question.allowed(template, foreign::proof(fields)),
            (Some(false), _) => Err(Refusal::NotAuthenticated),
            (None, _) => Ok(None),
        }
    }

    async fn ask_go_auth(
        &self,
        user: &Template,
        superuser: Option<&Template>,
        response: GoAuthResponse,
        question: &Question,
    ) -> Decision {
        let read = |reply| foreign::go_auth(&reply, response);
        // These servers are never asked without both.
        let has_both = question.username.is_some() && question.password.is_some();
        if !has_both || !self.server.ask(URL, question.request(user)?, read).await? {
            return Err(Refusal::NotAuthenticated);
        }
        let is_superuser = match superuser.filter(|_| user.uses("username")) {
            Some(template) => self.server.ask(template.key, question.request(template)?, read).await?,
            None => false,
        };
        question.allowed(user, foreign::proof(Map::new()).map(|proof| Proof { is_superuser, ..proof }))
    }
}

impl Question {
    fn request(&self, template: &Template) -> Result<Request<Vec<u8>>, Refusal> {
        let address = self.address.to_canonical().to_string();
        let request = template.request(&|name| match name {
            "clientid" => Some(self.client_id.as_str()),
            "username" => self.username.as_deref(),
            "password" => self.password.as_deref(),
            "peerhost" => Some(address.as_str()),
            "cert_common_name" => self.common_name.as_deref(),
            "cert_subject" => self.subject.as_deref(),
            _ => None,
        });
        request.ok_or(Refusal::NotAuthenticated)
    }

    /// The server vouches for the username only if it was told it.
    fn allowed(&self, template: &Template, proof: Result<Proof, String>) -> Decision {
        let proof = proof.map_err(|error| {
            tracing::warn!(error, "a client is refused: what the server of access.http says about it cannot be used");
            Refusal::NotAuthenticated
        })?;
        if proof.expires_at.is_some_and(|at| at <= wall_ms()) {
            return Err(Refusal::Expired);
        }
        Ok(Some(Proof { username: self.username.clone().filter(|_| template.uses("username")), ..proof }))
    }
}

fn decide(answer: Answer) -> Decision {
    match answer.result {
        Verdict::Ignore => Ok(None),
        Verdict::Deny => Err(Refusal::NotAuthenticated),
        Verdict::Allow => {
            if let Err(error) = answer.policies.iter().try_for_each(Policy::check) {
                tracing::warn!(
                    error,
                    "a client is refused: the server of access.http gave it policies that cannot be used"
                );
                return Err(Refusal::NotAuthenticated);
            }
            let attributes =
                answer.attributes.into_iter().map(|(name, word)| (format!("Claim.{name}"), word)).collect();
            Ok(Some(Proof {
                username: answer.username,
                attributes,
                policies: answer.policies.into(),
                expires_at: answer.expires_at,
                ..Proof::of_bearer()
            }))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Answers by the username; counts what it is asked.
    fn server() -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        let asked = Arc::new(AtomicUsize::new(0));
        let counter = asked.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.expect("a client");
                let mut text = String::new();
                let mut buffer = [0; 4096];
                while !text.ends_with('}') {
                    let read = stream.read(&mut buffer).expect("a request");
                    text.push_str(&String::from_utf8_lossy(&buffer[..read]));
                }
                counter.fetch_add(1, Ordering::SeqCst);
                let (status, body) = match text {
                    text if text.contains("good") => ("200 OK", r#"{"result":"allow","attributes":{"site":"a"}}"#),
                    text if text.contains("bad") => ("200 OK", r#"{"result":"deny"}"#),
                    text if text.contains("other") => ("200 OK", r#"{"result":"ignore"}"#),
                    _ => ("500 Broken", ""),
                };
                let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all((head + body).as_bytes()).expect("an answer");
            }
        });
        (url, asked)
    }

    fn question(username: &str) -> Question {
        let username = Some(username.to_owned());
        Question {
            client_id: "c".into(),
            username,
            password: None,
            common_name: None,
            subject: None,
            address: [127, 0, 0, 1].into(),
        }
    }

    #[tokio::test]
    async fn it_is_asked_once_for_a_while_and_left_alone_when_it_fails() {
        let (url, asked) = server();
        let set = ["timeout=5s", "cache=1m", "pause=1m", &format!("url={url}")].map(|key| format!("access.http.{key}"));
        let sources = config::Sources { set: set.into(), ..config::Sources::default() };
        let config = config::Effective::load(&sources).expect("it is good").config.access.http;
        let remote = Remote::new(&config).expect("good settings").expect("a URL");
        for _ in 0..3 {
            let proof = remote.judge(question("good")).await.expect("an answer").expect("it is known");
            assert_eq!(proof.attributes["Claim.site"], "a");
            assert_eq!(remote.judge(question("bad")).await.err(), Some(Refusal::NotAuthenticated));
            assert!(remote.judge(question("other")).await.expect("an answer").is_none());
        }
        assert_eq!(asked.load(Ordering::SeqCst), 3);
        for _ in 0..10 {
            assert_eq!(remote.judge(question("broken")).await.err(), Some(Refusal::Busy));
        }
        assert_eq!(asked.load(Ordering::SeqCst), 3 + server::FAILURES as usize);
        assert!(remote.judge(question("good")).await.is_ok(), "what is known is known");
    }
}
