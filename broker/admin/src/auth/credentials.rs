//! What somebody can show: the token of a role, an API key, or the cookie of a session that a node has signed.

use std::time::Duration;

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation, decode, decode_header, encode};
use ring::hmac;
use rollcall_config::{self as config, Problem, Problems, Secret};
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::keys::{ApiKey, ApiKeys};
use super::role::Role;

/// The signer of sessions of people who have signed in at the provider. Other sessions are signed by a role's token.
const PROVIDER: &str = "provider";
/// With the name of an API key after it: who has shown that key, and the signer of their tokens.
pub const API_KEY: &str = "API key ";
const SESSION_ID_LEN: usize = 32;
/// How far the clock of the node that signed a cookie may be ahead.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(24 * 3_600);

/// Somebody who is signed in to the live page. The cookie is a JSON Web Token with these claims.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    #[serde(rename = "jti")]
    pub id: String,
    /// The name of a person, or the configuration key of a token.
    #[serde(rename = "sub")]
    pub user: String,
    pub role: Role,
    /// In seconds since 1970.
    #[serde(rename = "exp")]
    pub ends: u64,
    /// For a person: those of their groups at the provider that gave them a role. Earlier versions did not record this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
}

pub struct Credentials {
    tokens: [(Role, Option<Secret>); 4],
    /// `http.oidc.session_key`, if people can sign in at a provider.
    session_key: Option<Secret>,
    oidc: config::Oidc,
    lasts: Duration,
    pub api_keys: ApiKeys,
}

impl Credentials {
    /// # Errors
    /// If the API keys cannot be used.
    pub fn new(config: &config::Http) -> Result<Self, Problems> {
        let tokens = [
            (Role::Admin, config.token.clone()),
            (Role::Operator, config.operator_token.clone()),
            (Role::Viewer, config.viewer_token.clone()),
            (Role::Metrics, config.metrics_token.clone()),
        ];
        let session_key = config.oidc.session_key.clone().filter(|_| config.oidc.issuer.is_some());
        Ok(Self { tokens, session_key, oidc: config.oidc.clone(), lasts: config.session, api_keys: api_keys(config)? })
    }

    /// If nothing is configured, everybody is an admin: the configuration allows that only where it is intended.
    pub fn are_needed(&self) -> bool {
        self.session_key.is_some() || self.tokens.iter().any(|(_, token)| token.is_some())
    }

    /// Whether there is a token with which people can sign in.
    pub fn have_token_for_people(&self) -> bool {
        self.tokens.iter().any(|(role, token)| *role > Role::Metrics && token.is_some())
    }

    pub fn role_of(&self, shown: &str) -> Option<Role> {
        let is_shown = |token: &Option<Secret>| {
            token.as_ref().is_some_and(|token| bool::from(token.as_bytes().ct_eq(shown.as_bytes())))
        };
        // All tokens are compared, so that the time this takes reveals nothing.
        self.tokens.iter().filter(|(_, token)| is_shown(token)).map(|(role, _)| *role).max()
    }

    /// The session of somebody who has shown the token of this role, and its cookie.
    pub fn admit_token(&self, role: Role) -> Option<(Session, String)> {
        self.admit(&role.to_string(), role.key().to_owned(), role, Vec::new())
    }

    /// The session of a person whom the provider knows, and its cookie.
    pub fn admit_person(&self, user: String, role: Role, groups: Vec<String>) -> Option<(Session, String)> {
        self.admit(PROVIDER, user, role, groups)
    }

    /// The session of somebody who knows an API key, and its token.
    pub fn log_in(&self, name: &str, secret: &str) -> Option<(Session, String)> {
        let signer = format!("{API_KEY}{name}");
        self.admit(&signer, signer.clone(), self.api_keys.proven(name, secret)?.role, Vec::new())
    }

    /// Who has logged in for this token, and their key as it is now.
    pub fn logged_in(&self, token: &str) -> Option<(String, &ApiKey)> {
        let (signer, _) = self.verified(token)?;
        let key = self.api_keys.named(signer.strip_prefix(API_KEY)?)?;
        Some((signer, key))
    }

    fn admit(&self, signer: &str, user: String, role: Role, groups: Vec<String>) -> Option<(Session, String)> {
        let id = format!("{:0SESSION_ID_LEN$x}", rand::random::<u128>());
        let session = Session { id, user, role, ends: wall_ms() / 1000 + self.lasts.as_secs(), groups };
        let header = Header { kid: Some(signer.to_owned()), ..Header::new(Algorithm::HS256) };
        let cookie = encode(&header, &session, &EncodingKey::from_secret(self.key(signer)?.as_ref())).ok()?;
        Some((session, cookie))
    }

    /// The signer and the session, if one of the nodes has signed it and it has not expired.
    fn verified(&self, cookie: &str) -> Option<(String, Session)> {
        let signer = decode_header(cookie).ok()?.kid?;
        let mut validation = Validation::new(Algorithm::HS256);
        validation.leeway = 0;
        validation.validate_aud = false;
        let key = DecodingKey::from_secret(self.key(&signer)?.as_ref());
        Some((signer, decode::<Session>(cookie, &key, &validation).ok()?.claims))
    }

    /// The session that a cookie stands for.
    pub fn session_of(&self, cookie: &str) -> Option<Session> {
        let (signer, session) = self.verified(cookie)?;
        if signer == PROVIDER {
            let role =
                if session.groups.is_empty() { session.role } else { Role::of_groups(&self.oidc, &session.groups)? };
            return Some(Session { role, ..session });
        }
        // Whoever knows a token can sign with it, so such a cookie is only accepted as a node would have made it.
        let is_genuine = signer == session.role.to_string()
            && session.role > Role::Metrics
            && session.user == session.role.key()
            && session.id.len() == SESSION_ID_LEN
            && session.ends <= wall_ms() / 1000 + (self.lasts + MAX_CLOCK_SKEW).as_secs();
        is_genuine.then_some(session)
    }

    /// Sessions of a token are signed with a key that follows from this token: all nodes know it, it ends them when it
    /// changes, and nobody can find out another one by guessing.
    fn key(&self, signer: &str) -> Option<hmac::Tag> {
        if let Some(name) = signer.strip_prefix(API_KEY) {
            // Not from the key's hash alone: whoever has a copy of it could sign.
            let secret = hmac::Key::new(hmac::HMAC_SHA256, self.key(&Role::Admin.to_string())?.as_ref());
            return Some(hmac::sign(&secret, self.api_keys.named(name)?.digest.as_bytes()));
        }
        let of_role = || self.tokens.iter().find(|(role, _)| role.to_string() == signer)?.1.as_ref();
        let secret = if signer == PROVIDER { self.session_key.as_ref() } else { of_role() }?;
        let purpose = format!("rollcall session {signer}");
        Some(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), purpose.as_bytes()))
    }
}

fn api_keys(config: &config::Http) -> Result<ApiKeys, Problems> {
    let Some(path) = &config.api_keys_file else { return Ok(ApiKeys::default()) };
    if config.token.is_none() {
        let rule =
            "http.api_keys_file needs it, because API keys only protect /api/v5: `openssl rand -hex 32` makes one";
        return Err(Problems(vec![Problem::Missing { key: "http.token".into(), rule: rule.into() }]));
    }
    ApiKeys::read(path)
        .map_err(|why| Problems(vec![Problem::File { key: "http.api_keys_file", path: path.clone(), why }]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rollcall_config::{Effective, Sources};

    fn credentials(set: &[&str]) -> Credentials {
        let set = set.iter().map(ToString::to_string).collect();
        let effective = Effective::load(&Sources { set, ..Sources::default() }).expect("a good configuration");
        Credentials::new(&effective.config.http).expect("no file is read")
    }

    const OIDC: [&str; 4] = [
        "http.oidc.issuer=https://login.example.org",
        "http.oidc.client_id=rollcall",
        "http.oidc.admins=ops",
        "http.oidc.session_key=0123456789abcdef0123456789abcdef",
    ];

    #[test]
    fn a_cookie_is_good_on_every_node_with_the_same_keys_and_nowhere_else() {
        let here = credentials(&OIDC);
        let there = credentials(&OIDC);
        let (session, cookie) = here.admit_person("ann".into(), Role::Admin, vec!["ops".into()]).expect("a session");
        assert_eq!(there.session_of(&cookie), Some(session));
        let other =
            credentials(&[&OIDC[..3], &["http.oidc.session_key=another-key-with-32-characters-or-more"]].concat());
        assert_eq!(other.session_of(&cookie), None);
        assert_eq!(here.session_of(&format!("{cookie}x")), None);
        assert_eq!(here.session_of("nonsense"), None);
    }

    #[test]
    fn who_knows_a_token_can_sign_nothing_that_it_does_not_allow() {
        let both = credentials(&["http.token=adm1n", "http.viewer_token=v1ewer"]);
        let (session, cookie) = both.admit_token(Role::Viewer).expect("a session");
        assert_eq!(
            (session.user.as_str(), both.session_of(&cookie).expect("it is good").role),
            ("http.viewer_token", Role::Viewer)
        );
        for (user, role) in [("http.token", Role::Admin), ("http.token", Role::Viewer), ("ann", Role::Viewer)] {
            let forged = both.admit("viewer", user.into(), role, Vec::new()).expect("it is signed").1;
            assert_eq!(both.session_of(&forged), None, "{user} as {role}");
        }
        let changed = credentials(&["http.token=adm1n", "http.viewer_token=another"]);
        assert_eq!(changed.session_of(&cookie), None, "with its token the session ends");
    }

    #[test]
    fn a_person_has_the_role_that_their_groups_have_now() {
        let groups = vec!["ops".to_owned(), "staff".to_owned()];
        let (_, cookie) = credentials(&OIDC).admit_person("ann".into(), Role::Admin, groups).expect("a session");
        let role_with = |change: &[&str]| credentials(&[&OIDC, change].concat()).session_of(&cookie).map(|it| it.role);
        assert_eq!(role_with(&[]), Some(Role::Admin));
        assert_eq!(role_with(&["http.oidc.admins=root", "http.oidc.viewers=staff"]), Some(Role::Viewer));
        assert_eq!(role_with(&["http.oidc.admins=root"]), None);
    }

    #[test]
    fn a_session_ends() {
        let mut credentials = credentials(&["http.token=adm1n"]);
        credentials.lasts = Duration::ZERO;
        let (session, cookie) = credentials.admit_token(Role::Admin).expect("a session");
        while wall_ms() / 1000 <= session.ends {
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(credentials.session_of(&cookie), None);
    }
}
