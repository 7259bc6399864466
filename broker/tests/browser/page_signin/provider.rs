//! A mock OpenID Connect provider with discovery, key rotation, a login form and the authorization code flow with PKCE.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64_URL};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio::net::TcpListener;

pub const CLIENT_ID: &str = "rollcall";
pub const CLIENT_SECRET: &str = "between-us:+%";
/// The password of every user.
pub const USER_PASSWORD: &str = "open sesame";

/// The parameters of a query string or form, by name.
type Parameters = HashMap<String, String>;

/// A defect to inject into the ID tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenFault {
    WrongNonce,
    Expired,
    /// The token is issued for another client.
    WrongAudience,
    /// The token is signed with a key that the provider does not publish.
    WrongSignature,
}

struct SigningKey {
    id: String,
    key: KeyPair,
}

impl SigningKey {
    fn new(number: usize) -> Self {
        Self {
            id: format!("key-{number}"),
            key: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("failed to generate key"),
        }
    }
}

struct ProviderState {
    issuer: String,
    signer: Mutex<SigningKey>,
    /// The parameters of each authorization request, by the code that was issued for it.
    codes: Mutex<HashMap<String, Parameters>>,
    fault: Mutex<Option<TokenFault>>,
}

#[derive(Clone)]
pub struct MockOidcProvider(Arc<ProviderState>);

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MockOidcProvider {
    /// Starts the provider. Its issuer URL uses `localhost`, which browsers treat as a different site than 127.0.0.1.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
        let issuer = format!(
            "http://localhost:{}/realms/plant",
            listener.local_addr().expect("failed to get local address").port()
        );
        let signer = Mutex::new(SigningKey::new(1));
        let provider = MockOidcProvider(Arc::new(ProviderState {
            issuer,
            signer,
            codes: Mutex::default(),
            fault: Mutex::default(),
        }));
        let pages = Router::new()
            .route("/.well-known/openid-configuration", get(discovery_document))
            .route("/keys", get(jwks))
            .route("/authorize", get(login_form).post(sign_in))
            .route("/token", post(exchange_code))
            .with_state(provider.clone());
        let router = Router::new().nest("/realms/plant", pages);
        tokio::spawn(async move { axum::serve(listener, router).await });
        provider
    }

    pub fn issuer(&self) -> &str {
        &self.0.issuer
    }

    /// Replaces the signing key. The previous key is no longer published.
    pub fn rotate_key(&self) {
        *lock(&self.0.signer) = SigningKey::new(2);
    }

    pub fn set_fault(&self, fault: Option<TokenFault>) {
        *lock(&self.0.fault) = fault;
    }

    /// Signs the ID token for an authorization request, with the injected fault if there is one.
    fn id_token(&self, auth_request: &Parameters) -> String {
        let fault = *lock(&self.0.fault);
        let signer = lock(&self.0.signer);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("system clock is before 1970").as_secs();
        let user = auth_request["username"].as_str();
        let groups = match user {
            "ann" => json!(["staff", "mqtt-admins"]),
            "vic" => json!(["staff"]),
            _ => json!(["others"]),
        };
        let claims = json!({
            "iss": self.0.issuer,
            "aud": if fault == Some(TokenFault::WrongAudience) { "another" } else { CLIENT_ID },
            "sub": format!("id-of-{user}"),
            "exp": if fault == Some(TokenFault::Expired) { now - 3600 } else { now + 300 },
            "iat": now,
            "nonce": if fault == Some(TokenFault::WrongNonce) { "another" } else { &auth_request["nonce"] },
            "preferred_username": user,
            "groups": groups,
        });
        let header = Header { kid: Some(signer.id.clone()), ..Header::new(Algorithm::ES256) };
        let other = SigningKey::new(3);
        let key = if fault == Some(TokenFault::WrongSignature) { &other.key } else { &signer.key };
        encode(&header, &claims, &EncodingKey::from_ec_der(key.serialized_der())).expect("failed to sign token")
    }
}

async fn discovery_document(State(MockOidcProvider(state)): State<MockOidcProvider>) -> Json<Value> {
    let endpoint = |page: &str| format!("{}/{page}", state.issuer);
    Json(json!({
        "issuer": state.issuer,
        "authorization_endpoint": endpoint("authorize"),
        "token_endpoint": endpoint("token"),
        "jwks_uri": endpoint("keys"),
        "response_types_supported": ["code"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
        "scopes_supported": ["openid", "profile", "email", "groups"],
        "code_challenge_methods_supported": ["S256"],
    }))
}

async fn jwks(State(MockOidcProvider(state)): State<MockOidcProvider>) -> Json<Value> {
    let signer = lock(&state.signer);
    let (x, y) = signer.key.public_key_raw()[1..].split_at(32);
    let [x, y] = [x, y].map(|half| BASE64_URL.encode(half));
    Json(
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": signer.id, "x": x, "y": y }] }),
    )
}

/// Returns the name of the first missing or invalid parameter of an authorization request.
fn first_invalid_parameter(auth_request: &Parameters) -> Option<&'static str> {
    let is = |name: &str, value: &str| auth_request.get(name).is_some_and(|given| given == value);
    let has = |name: &str| auth_request.get(name).is_some_and(|given| given.len() >= 20);
    [
        (is("response_type", "code"), "response_type"),
        (is("client_id", CLIENT_ID), "client_id"),
        (is("scope", "openid profile email groups"), "scope"),
        (is("code_challenge_method", "S256") && has("code_challenge"), "code_challenge"),
        (has("state") && has("nonce"), "state, nonce"),
        (auth_request.get("redirect_uri").is_some_and(|uri| uri.ends_with("/api/v1/signin/callback")), "redirect_uri"),
    ]
    .into_iter()
    .find_map(|(holds, name)| (!holds).then_some(name))
}

async fn login_form(Query(auth_request): Query<Parameters>) -> Response {
    if let Some(parameter) = first_invalid_parameter(&auth_request) {
        return (StatusCode::BAD_REQUEST, parameter).into_response();
    }
    let form = "<!doctype html><html lang=en><title>Plant</title><h1>Plant</h1><form method=post><label>Name <input name=username></label>
        <label>Password <input name=password type=password></label><button>Log in</button></form>";
    Html(form).into_response()
}

/// Handles the login form: redirects to the callback with a code, or with `access_denied` for the user `nobody`.
async fn sign_in(
    State(MockOidcProvider(state)): State<MockOidcProvider>,
    Query(mut auth_request): Query<Parameters>,
    Form(form): Form<Parameters>,
) -> Response {
    if first_invalid_parameter(&auth_request).is_some() || form["password"] != USER_PASSWORD {
        return StatusCode::FORBIDDEN.into_response();
    }
    let callback_url = format!("{}?state={}&session_state=1", auth_request["redirect_uri"], auth_request["state"]);
    if form["username"] == "nobody" {
        return Redirect::to(&format!("{callback_url}&error=access_denied&error_description=You+%3Cb%3Eleft%3C/b%3E"))
            .into_response();
    }
    let code = format!("{:032x}", rand::random::<u128>());
    auth_request.extend(form);
    lock(&state.codes).insert(code.clone(), auth_request);
    Redirect::to(&format!("{callback_url}&code={code}")).into_response()
}

/// Handles the token endpoint: checks the client secret and the PKCE verifier, and returns the ID token.
async fn exchange_code(
    State(provider): State<MockOidcProvider>,
    headers: HeaderMap,
    Form(form): Form<Parameters>,
) -> Response {
    let refuse = |error: &str| (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response();
    let expected = format!("Basic {}", BASE64_STANDARD.encode(format!("{CLIENT_ID}:between-us%3A%2B%25")));
    if headers.get("authorization").is_none_or(|header| header != expected.as_str()) {
        return refuse("invalid_client");
    }
    // A code can be used only once.
    let Some(auth_request) = form.get("code").and_then(|code| lock(&provider.0.codes).remove(code)) else {
        return refuse("invalid_grant");
    };
    let verifier = form.get("code_verifier").map(String::as_str).unwrap_or_default();
    let challenge = BASE64_URL.encode(digest(&SHA256, verifier.as_bytes()));
    if auth_request["code_challenge"] != challenge || form.get("redirect_uri") != auth_request.get("redirect_uri") {
        return refuse("invalid_grant");
    }
    let id_token = provider.id_token(&auth_request);
    Json(json!({ "access_token": "unused", "token_type": "Bearer", "id_token": id_token })).into_response()
}
