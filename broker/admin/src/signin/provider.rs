//! A provider of OpenID Connect: the authorization code flow with PKCE. Requests go only to the configured issuer, and to the
//! endpoints that it names for itself.
//!
//! Everything here blocks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::{Engine as _, prelude::BASE64_STANDARD, prelude::BASE64_URL_SAFE_NO_PAD as BASE64_URL};
use jsonwebtoken::{Validation, decode, decode_header};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use rollcall_access::keys::{HMAC, Key, KeySet};
use rollcall_config as config;
use rollcall_outbound::SecretUrl;
use rollcall_outbound::web::{self, WebError};
use rollcall_util::text;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::Semaphore;
use ureq::Agent;

use crate::auth::credentials::API_KEY;
use crate::auth::role::Role;

/// How long each request to the provider may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long what the provider says about itself is used.
const FRESH: Duration = Duration::from_secs(300);
/// Seconds by which its clock may differ from ours.
const LEEWAY: u64 = 60;
/// People who may wait for the provider at the same time.
const AT_ONCE: usize = 16;
/// Characters of a name that are shown.
const LONGEST: usize = 100;

#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    #[error("the provider cannot be asked: {0}")]
    Web(#[from] WebError),
    #[error("http.oidc.ca cannot be read: {0}")]
    Authorities(std::io::Error),
    #[error("{url} says that its issuer is {found}: http.oidc.issuer has to be exactly that")]
    OtherIssuer { url: SecretUrl, found: String },
    #[error("the provider names {0}, which is not protected by https://")]
    Exposed(String),
    #[error("too many people are signing in at the moment: try again")]
    Busy,
    #[error("the provider refuses: {0}")]
    Refused(String),
    #[error(
        "what the provider says about you is not valid ({0}). Try again; if it stays so, an administrator has to look at http.oidc"
    )]
    Token(String),
    #[error(
        "{user}, the provider knows you, but you have no role here: the claim {claim} has {found}. An administrator can give such people \
         a role with http.oidc.admins, operators or viewers"
    )]
    NoRole { user: String, claim: String, found: String },
    #[error(
        "{user}, you are in more groups than fit into a token, so the provider has left out the claim {claim} (Entra ID calls this a \
         group overage). An administrator can send only the groups that are assigned to this application, or use app roles with \
         http.oidc.claim = \"roles\""
    )]
    GroupOverage { user: String, claim: String },
}

/// What the provider says about itself.
#[derive(Clone, Debug, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

struct Tokens {
    id: String,
    /// For the UserInfo endpoint.
    access: Option<String>,
}

/// One attempt to sign in. The browser keeps its ticket in a cookie. What the provider gets follows from it and from a key that all
/// nodes know, so that any node can finish what another has begun, and nobody else can.
pub struct Attempt {
    pub state: String,
    nonce: String,
    verifier: String,
}

impl Attempt {
    fn new(key: &str, ticket: &str) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
        let part = |name: &str| BASE64_URL.encode(hmac::sign(&key, format!("rollcall {name} {ticket}").as_bytes()));
        Attempt { state: part("state"), nonce: part("nonce"), verifier: part("verifier") }
    }
}

/// Somebody whom the provider knows.
#[derive(Debug, PartialEq)]
pub struct Person {
    pub name: String,
    /// The provider's own, unchanging id for them.
    pub subject: String,
    pub role: Role,
    /// Those of their groups that have a role.
    pub groups: Vec<String>,
}

pub struct Provider {
    config: config::Oidc,
    issuer: String,
    client_id: String,
    /// Where people reach the page.
    url: String,
    known: Mutex<Option<(Instant, Metadata)>>,
    /// One for each person who may wait for the provider at the same time.
    pub places: Arc<Semaphore>,
}

impl Provider {
    /// `None` if none is configured. `url`: where people reach the page.
    pub fn new(config: &config::Oidc, url: &str) -> Option<Self> {
        let issuer = config.issuer.clone()?;
        let client_id = config.client_id.clone()?;
        let places = Arc::new(Semaphore::new(AT_ONCE));
        Some(Self { config: config.clone(), issuer, client_id, url: url.to_owned(), known: Mutex::default(), places })
    }

    /// Where a browser begins: at the address to which the provider sends it back, because its cookies are only valid there.
    pub fn start(&self) -> String {
        format!("{}/api/v1/signin/start", self.url)
    }

    fn redirect_uri(&self) -> String {
        format!("{}/api/v1/signin/callback", self.url)
    }

    /// Whether browsers reach the page by TLS.
    pub fn is_secure(&self) -> bool {
        self.url.starts_with("https://")
    }

    /// The name of its host, for people.
    pub fn name(&self) -> &str {
        let host = self.issuer.rsplit('@').next().unwrap_or(&self.issuer);
        let host = host.split("://").nth(1).unwrap_or(host);
        host.split(['/', ':']).next().unwrap_or(host)
    }

    pub fn attempt(&self, ticket: &str) -> Attempt {
        Attempt::new(self.config.session_key.as_deref().unwrap_or_default(), ticket)
    }

    /// Where the browser goes to sign in.
    ///
    /// # Errors
    /// [`Trouble`], if the provider does not say where.
    pub fn begin(&self, attempt: &Attempt) -> Result<String, Trouble> {
        let provider = self.metadata(&self.agent()?)?;
        let offers_groups = provider.scopes_supported.iter().any(|scope| scope == "groups");
        let usual = if offers_groups { "openid profile email groups" } else { "openid profile email" };
        let challenge = BASE64_URL.encode(digest::digest(&digest::SHA256, attempt.verifier.as_bytes()));
        let redirect_uri = self.redirect_uri();
        let query = [
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &redirect_uri),
            ("scope", self.config.scopes.as_deref().unwrap_or(usual)),
            ("state", &attempt.state),
            ("nonce", &attempt.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let query = query.map(|(name, value)| format!("{name}={}", encoded(value))).join("&");
        let address = provider.authorization_endpoint;
        Ok(format!("{address}{}{query}", if address.contains('?') { '&' } else { '?' }))
    }

    /// Who has signed in: `code` is what the provider gave the browser.
    ///
    /// # Errors
    /// [`Trouble`]
    pub fn finish(&self, attempt: &Attempt, code: &str) -> Result<Person, Trouble> {
        let agent = self.agent()?;
        let provider = self.metadata(&agent)?;
        let tokens = self.exchange(&agent, &provider, attempt, code)?;
        // Asked for each time: people seldom sign in, and providers change their keys.
        let keys = web::read(&provider.jwks_uri.as_str().into(), agent.get(&provider.jwks_uri).call())?;
        let mut claims = self.claims(&provider.issuer, &keys, &tokens.id, &attempt.nonce)?;
        // In the code flow, the claims of the scopes need not be in the ID token [OpenID Connect Core 1.0 §5.4].
        let lacks_claim = values(&claims, self.role_claim()).is_empty() && !has_overage(&claims, self.role_claim());
        if let (Some(url), Some(token), true) = (&provider.userinfo_endpoint, &tokens.access, lacks_claim) {
            let user_info = user_info(&agent, url, token)?;
            merge_user_info(&mut claims, user_info)?;
        }
        self.person(&claims)
    }

    fn role_claim(&self) -> &str {
        self.config.claim.as_deref().unwrap_or("groups")
    }

    fn agent(&self) -> Result<Agent, Trouble> {
        let issuer = self.config.ca.as_ref().map(|file| text::read(file).map_err(Trouble::Authorities)).transpose()?;
        Ok(web::agent_for(PATIENCE, issuer.as_deref(), 0))
    }

    fn metadata(&self, agent: &Agent) -> Result<Metadata, Trouble> {
        if let Some((since, known)) = &*self.known.lock()
            && since.elapsed() < FRESH
        {
            return Ok(known.clone());
        }
        let url = SecretUrl::from(format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/')));
        let answer = web::read(&url, agent.get(url.expose()).call())?;
        let found: Metadata =
            serde_json::from_slice(&answer).map_err(|source| WebError::NotUnderstood { url: url.clone(), source })?;
        if found.issuer.trim_end_matches('/') != self.issuer.trim_end_matches('/') {
            return Err(Trouble::OtherIssuer { url, found: found.issuer });
        }
        let endpoints = [&found.authorization_endpoint, &found.token_endpoint, &found.jwks_uri];
        if let Some(exposed) = endpoints.into_iter().find(|url| !web::is_private(url)) {
            return Err(Trouble::Exposed(exposed.clone()));
        }
        *self.known.lock() = Some((Instant::now(), found.clone()));
        Ok(found)
    }

    /// The tokens for a code.
    fn exchange(&self, agent: &Agent, provider: &Metadata, attempt: &Attempt, code: &str) -> Result<Tokens, Trouble> {
        let redirect_uri = self.redirect_uri();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &redirect_uri),
            ("code_verifier", &attempt.verifier),
        ];
        let mut request = agent.post(&provider.token_endpoint).header("accept", "application/json");
        let methods = provider.token_endpoint_auth_methods_supported.as_deref();
        // Without this list, it is the header [OpenID Connect Discovery 1.0 §3].
        let takes_header = methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"));
        match &self.config.client_secret {
            Some(secret) if takes_header => {
                let both = format!("{}:{}", encoded(&self.client_id), encoded(secret));
                request = request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(both)));
            }
            Some(secret) => form.extend([("client_id", self.client_id.as_str()), ("client_secret", secret)]),
            None => form.push(("client_id", &self.client_id)),
        }
        let url = &SecretUrl::from(provider.token_endpoint.as_str());
        let (status, answer) = web::read_any(url, request.send_form(form))?;
        let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
        match answer["id_token"].as_str() {
            Some(token) if status == 200 => {
                Ok(Tokens { id: token.to_owned(), access: answer["access_token"].as_str().map(str::to_owned) })
            }
            _ if answer["error"].is_string() => {
                Err(Trouble::Refused(refusal(&answer["error"], &answer["error_description"])))
            }
            _ => Err(WebError::Status { url: url.clone(), status }.into()),
        }
    }

    /// Checks an ID token [OpenID Connect Core 1.0 §3.1.3.7].
    fn claims(&self, issuer: &str, keys: &[u8], token: &str, nonce: &str) -> Result<Map<String, Value>, Trouble> {
        let wrong = |why: &str| Trouble::Token(why.to_owned());
        let header = decode_header(token).map_err(|_| wrong("it is no signed token"))?;
        if HMAC.contains(&header.alg) {
            return Err(wrong("it is signed with a shared secret: choose a signing key at the provider"));
        }
        let keys: KeySet = serde_json::from_slice(keys).map_err(|_| wrong("the provider's keys cannot be read"))?;
        let keys = keys.keys.into_iter().filter_map(Key::read).filter(|key| key.fits(&header));
        let mut refusal = wrong("the provider does not have the key that signed it");
        for key in keys {
            let mut validation = Validation::new(header.alg);
            validation.leeway = LEEWAY;
            validation.validate_nbf = true;
            validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
            validation.set_issuer(&[issuer]);
            validation.set_audience(&[&self.client_id]);
            match decode::<Map<String, Value>>(token, &key.key, &validation) {
                Ok(decoded) => {
                    let claims = decoded.claims;
                    if claims.get("nonce").and_then(Value::as_str) != Some(nonce) {
                        return Err(wrong("it was made for another attempt to sign in"));
                    }
                    let is_for_other = claims.get("azp").is_some_and(|party| *party != *self.client_id);
                    return if is_for_other { Err(wrong("it was made for another program")) } else { Ok(claims) };
                }
                Err(error) => refusal = Trouble::Token(error.to_string()),
            }
        }
        Err(refusal)
    }

    fn person(&self, claims: &Map<String, Value>) -> Result<Person, Trouble> {
        let subject = shown(claims.get("sub")).unwrap_or_default();
        let names = ["preferred_username", "email", "name"].into_iter();
        // In the list of changes, tokens are called `http.…` and keys `API key …`: nobody may look like one.
        let mut names = names
            .filter_map(|name| shown(claims.get(name)))
            .filter(|name| !name.starts_with("http.") && !name.starts_with(API_KEY));
        let name = names.next().unwrap_or_else(|| subject.clone());
        let claim = self.role_claim();
        let found = values(claims, claim);
        let has_role = |group: &&String| Role::of_groups(&self.config, std::slice::from_ref(group)).is_some();
        match Role::of_groups(&self.config, &found) {
            // Only these are kept, as a cookie has little room.
            Some(role) => Ok(Person { name, subject, role, groups: found.iter().filter(has_role).cloned().collect() }),
            None if has_overage(claims, claim) => Err(Trouble::GroupOverage { user: name, claim: claim.to_owned() }),
            None => {
                let found = if found.is_empty() { "no value".to_owned() } else { found.join(", ") };
                Err(Trouble::NoRole { user: name, claim: claim.to_owned(), found: found.chars().take(300).collect() })
            }
        }
    }
}

fn user_info(agent: &Agent, url: &str, access_token: &str) -> Result<Map<String, Value>, Trouble> {
    if !web::is_private(url) {
        return Err(Trouble::Exposed(url.to_owned()));
    }
    let request = agent.get(url).header("accept", "application/json");
    let url = SecretUrl::from(url);
    let answer = web::read(&url, request.header("authorization", format!("Bearer {access_token}")).call())?;
    Ok(serde_json::from_slice(&answer).map_err(|source| WebError::NotUnderstood { url, source })?)
}

/// Adds the claims that the ID token lacks.
fn merge_user_info(claims: &mut Map<String, Value>, mut user_info: Map<String, Value>) -> Result<(), Trouble> {
    // [OpenID Connect Core 1.0 §5.3.2]
    if user_info.get("sub") != claims.get("sub") {
        return Err(Trouble::Token("its UserInfo is about another person".into()));
    }
    // The confirmation of one address must not count for another.
    if claims.get("email").is_some_and(|email| user_info.get("email") != Some(email)) {
        user_info.remove("email_verified");
    }
    for (name, value) in user_info {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

/// Whether the token refers to another source for the claim, as Entra ID does for more than 200 groups.
fn has_overage(claims: &Map<String, Value>, claim: &str) -> bool {
    let is_elsewhere = claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some());
    is_elsewhere || claim == "groups" && claims.contains_key("hasgroups") && !claims.contains_key(claim)
}

/// An error as the provider tells it.
pub fn refusal(error: &Value, description: &Value) -> String {
    let texts = [error, description].into_iter().filter_map(|text| shown(Some(text)));
    texts.collect::<Vec<_>>().join(": ")
}

/// A text that others have written, short enough to show.
fn shown(value: Option<&Value>) -> Option<String> {
    let text: String = value?.as_str()?.chars().filter(|c| !c.is_control()).take(LONGEST).collect();
    (!text.is_empty()).then_some(text)
}

/// The values of a claim; `a.b` is `b` in `a`, unless there is a claim with this whole name.
fn values(claims: &Map<String, Value>, claim: &str) -> Vec<String> {
    let is_verified = claims.get("email_verified").is_some_and(|value| *value == true || *value == "true");
    if claim == "email" && !is_verified {
        return Vec::new();
    }
    let inner = || {
        let (first, rest) = claim.split_once('.')?;
        rest.split('.').try_fold(claims.get(first)?, |value, name| value.get(name))
    };
    match claims.get(claim).or_else(inner) {
        Some(Value::String(text)) => vec![text.clone()],
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn provider(claim: &str) -> Provider {
        let config = config::Oidc {
            issuer: Some("https://login.example.org/".into()),
            client_id: Some("rollcall".into()),
            client_secret: None,
            session_key: Some("0123456789abcdef0123456789abcdef".into()),
            scopes: None,
            claim: Some(claim.into()),
            admins: vec!["ops".into(), "ann@example.org".into()],
            operators: vec!["shift".into()],
            viewers: vec!["staff".into()],
            ca: None,
        };
        Provider::new(&config, "https://mqtt.example.org").expect("it is configured")
    }

    fn role(claim: &str, claims: Value) -> Option<Role> {
        provider(claim).person(claims.as_object().expect("an object")).ok().map(|person| person.role)
    }

    #[test]
    fn a_claim_decides_about_the_role_and_the_highest_one_counts() {
        assert_eq!(role("groups", json!({ "sub": "1", "groups": ["staff", "ops"] })), Some(Role::Admin));
        assert_eq!(role("groups", json!({ "sub": "1", "groups": "shift" })), Some(Role::Operator));
        assert_eq!(
            role("realm_access.roles", json!({ "sub": "1", "realm_access": { "roles": ["staff"] } })),
            Some(Role::Viewer)
        );
        assert_eq!(
            role("https://a.b/roles", json!({ "sub": "1", "https://a.b/roles": ["staff"] })),
            Some(Role::Viewer)
        );
        assert_eq!(role("groups", json!({ "sub": "1", "groups": ["others"] })), None);
        assert_eq!(role("groups", json!({ "sub": "1" })), None);
    }

    fn object(value: Value) -> Map<String, Value> {
        serde_json::from_value(value).expect("an object")
    }

    #[test]
    fn user_info_adds_claims_only_about_the_same_person_and_address() {
        let mut claims = object(json!({ "sub": "1", "email": "ann@example.org" }));
        assert!(merge_user_info(&mut claims, object(json!({ "sub": "2", "groups": ["ops"] }))).is_err());
        let user_info = json!({ "sub": "1", "groups": ["ops"], "email": "eve@example.org", "email_verified": true });
        merge_user_info(&mut claims, object(user_info)).expect("the same person");
        assert_eq!(claims, object(json!({ "sub": "1", "email": "ann@example.org", "groups": ["ops"] })));
    }

    #[test]
    fn a_group_overage_is_explained() {
        let claims = object(json!({ "sub": "1", "_claim_names": { "groups": "src1" } }));
        let error = provider("groups").person(&claims).expect_err("no role").to_string();
        assert!(error.contains("group overage") && error.contains("app roles"), "{error}");
    }

    #[test]
    fn nobody_is_called_like_a_token() {
        let claims = json!({ "sub": "7", "preferred_username": "http.token", "name": "Ann", "groups": ["ops"] });
        let person = provider("groups").person(claims.as_object().expect("an object")).expect("she has a role");
        assert_eq!((person.name.as_str(), person.subject.as_str()), ("Ann", "7"));
    }

    #[test]
    fn an_address_counts_only_if_the_provider_has_verified_it() {
        let claims = |verified: Value| json!({ "sub": "1", "email": "ann@example.org", "email_verified": verified });
        assert_eq!(role("email", claims(json!(true))), Some(Role::Admin));
        assert_eq!(role("email", claims(json!(false))), None);
        assert_eq!(role("email", json!({ "sub": "1", "email": "ann@example.org" })), None);
    }

    #[test]
    fn another_node_finishes_what_one_has_begun() {
        let here = provider("groups").attempt("1.a");
        let there = provider("groups").attempt("1.a");
        assert_eq!((&here.state, &here.nonce, &here.verifier), (&there.state, &there.nonce, &there.verifier));
        assert!(here.state != here.nonce && here.nonce != here.verifier && here.verifier.len() == 43);
        assert_ne!(here.state, provider("groups").attempt("1.b").state);
    }
}
