//! Signing in to and out of the live page, with a token or through OpenID Connect.
//!
//! A load balancer sends each request of the browser to a different node.

mod balancer;
mod provider;

use reqwest::header::{COOKIE, HeaderMap, LOCATION, SET_COOKIE};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response};
use rollcall_testkit::browser::{BrowserScript, ScriptRequest};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use balancer::RoundRobinBalancer;
use provider::{CLIENT_ID, CLIENT_SECRET, MockOidcProvider, TokenFault, USER_PASSWORD};

/// A cluster behind a load balancer, configured to use a mock OpenID Connect provider.
struct SignInFixture {
    cluster: TestCluster,
    balancer: RoundRobinBalancer,
    provider: MockOidcProvider,
    http: Client,
}

/// A node's response to the redirect from the provider.
struct CallbackResponse {
    status: u16,
    text: String,
    /// The session cookie, if the sign-in succeeded.
    cookie: Option<String>,
}

impl SignInFixture {
    async fn start() -> Self {
        let balancer = RoundRobinBalancer::start().await;
        let provider = MockOidcProvider::start().await;
        let settings = [
            "http.token=adm1n".to_owned(),
            "http.viewer_token=v1ewer".to_owned(),
            format!("http.url={}", balancer.url),
            format!("http.oidc.issuer={}", provider.issuer()),
            format!("http.oidc.client_id={CLIENT_ID}"),
            format!("http.oidc.client_secret={CLIENT_SECRET}"),
            "http.oidc.session_key=0123456789abcdef0123456789abcdef".to_owned(),
            "http.oidc.admins=mqtt-admins".to_owned(),
            "http.oidc.viewers=staff".to_owned(),
        ];
        let cluster = PROFILE.start_with(3, &settings.each_ref().map(String::as_str)).await;
        balancer.set_nodes(cluster.nodes.iter().map(|node| node.api().base().to_owned()).collect());
        let http = Client::builder().redirect(Policy::none()).build().expect("failed to build HTTP client");
        Self { cluster, balancer, provider, http }
    }

    async fn get(&self, url: &str, cookie: &str) -> Response {
        self.http.get(url).header(COOKIE, cookie).send().await.expect("HTTP request failed")
    }

    /// Starts the sign-in at one node, logs in at the provider, and sends the callback to another node.
    ///
    /// `tamper` may modify the callback URL and the cookie first.
    async fn sign_in(&self, user: &str, tamper: impl Fn(&mut String, &mut String)) -> CallbackResponse {
        let [first, second] = [0, 1].map(|node| self.cluster.nodes[node].api().base().to_owned());
        let started = self.get(&format!("{first}/api/v1/signin/start"), "").await;
        let form = redirect_location(&started);
        let mut start_cookie = extract_cookies(started.headers()).join("; ");
        let form_body = format!("username={user}&password={}", USER_PASSWORD.replace(' ', "+"));
        let request = self.http.post(form).header("content-type", "application/x-www-form-urlencoded").body(form_body);
        let signed_in = request.send().await.expect("request to provider failed");
        let mut callback_url = redirect_location(&signed_in).replace(&self.balancer.url, &second);
        tamper(&mut callback_url, &mut start_cookie);
        let response = self.get(&callback_url, &start_cookie).await;
        let cookie = extract_cookies(response.headers()).into_iter().find(|cookie| cookie.starts_with("rollcall="));
        CallbackResponse {
            status: response.status().as_u16(),
            cookie,
            text: response.text().await.expect("failed to read response body"),
        }
    }

    /// Returns the status with which each node responds to a request with this cookie.
    async fn statuses_with_cookie(&self, cookie: &str) -> Vec<u16> {
        let mut statuses = Vec::new();
        for node in &self.cluster.nodes {
            statuses.push(self.get(&format!("{}/api/v1/cluster", node.api().base()), cookie).await.status().as_u16());
        }
        statuses
    }
}

fn redirect_location(response: &Response) -> String {
    assert_eq!(response.status(), 303);
    response.headers()[LOCATION].to_str().expect("invalid header value").to_owned()
}

/// Returns the cookies that a response sets, in the form in which a browser sends them back.
fn extract_cookies(headers: &HeaderMap) -> Vec<String> {
    let set = headers.get_all(SET_COOKIE).iter().filter_map(|line| line.to_str().ok());
    let set = set.filter(|line| line.contains("HttpOnly") && !line.contains("Max-Age=0"));
    set.filter_map(|line| line.split(';').next()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oidc_session_is_valid_on_every_node_until_sign_out() {
    let fixture = SignInFixture::start().await;
    let api = fixture.cluster.nodes[2].api().with_token("adm1n");
    let user = api.request(Method::PUT, "/api/v1/users/eve", Some(&json!({ "password": "hush" }))).await;
    assert_eq!(user.expect("HTTP request failed").status(), 201);
    let _client =
        RawClient::connect(fixture.cluster.nodes[1].mqtt(), &ClientOptions::v5("pump-7").credentials("eve", "hush"))
            .await;

    let mut script = BrowserScript::start("page_signin.js", &fixture.cluster, &[]);
    let parameters = json!({ "url": fixture.balancer.url, "password": USER_PASSWORD, "token": "v1ewer" });
    script.send_line(&parameters.to_string()).await;
    while let Some(ScriptRequest { action, argument: cookie }) = script.next_request().await {
        assert_eq!(action, "cookie");
        let statuses = fixture.statuses_with_cookie(&cookie).await;
        script.send_line(&statuses.iter().map(u16::to_string).collect::<Vec<_>>().join(" ")).await;
    }
    script.finish(11).await;
    assert!(fixture.balancer.request_count() > 30, "the browser bypassed the load balancer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_oidc_callback_is_rejected_with_reason() {
    let fixture = SignInFixture::start().await;
    let assert_refused = async |user: &str, status: u16, expected_text: &str, tamper: fn(&mut String, &mut String)| {
        let callback = fixture.sign_in(user, tamper).await;
        assert_eq!((callback.status, &callback.cookie), (status, &None), "{expected_text}: {}", callback.text);
        assert!(callback.text.contains(expected_text), "{expected_text}: {}", callback.text);
    };
    assert_refused("ann", 400, "started in another browser", |callback_url, _| {
        *callback_url = callback_url.replace("state=", "state=x")
    })
    .await;
    assert_refused("ann", 400, "started in another browser", |_, start_cookie| start_cookie.clear()).await;
    assert_refused("ann", 403, "invalid_grant", |callback_url, _| {
        *callback_url = callback_url.replace("code=", "code=x")
    })
    .await;
    assert_refused(
        "eve",
        403,
        "eve, the provider knows you, but you have no role here: the claim groups has others",
        |_, _| {},
    )
    .await;
    assert_refused("nobody", 403, "access_denied: You &lt;b&gt;left", |_, _| {}).await;
    for (fault, expected_text) in [
        (TokenFault::WrongNonce, "made for another attempt"),
        (TokenFault::Expired, "ExpiredSignature"),
        (TokenFault::WrongAudience, "InvalidAudience"),
        (TokenFault::WrongSignature, "InvalidSignature"),
    ] {
        fixture.provider.set_fault(Some(fault));
        assert_refused("ann", 403, expected_text, |_, _| {}).await;
    }
    fixture.provider.set_fault(None);
    fixture.provider.rotate_key();
    let callback = fixture.sign_in("ann", |_, _| {}).await;
    let cookie = callback.cookie.expect("sign-in failed after key rotation");
    assert_eq!((callback.status, fixture.statuses_with_cookie(&cookie).await), (303, vec![200; 3]));
    assert_eq!(fixture.statuses_with_cookie(&cookie.replace("rollcall=", "rollcall=x")).await, [401; 3]);

    let put_limits = async |headers: &[(&str, &str)]| {
        let url = format!("{}/api/v1/limits", fixture.cluster.nodes[2].api().base());
        let request = fixture.http.put(url).header(COOKIE, &cookie).json(&json!({ "max_connections": 1000 }));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.send().await.expect("HTTP request failed").status().as_u16()
    };
    assert_eq!(put_limits(&[]).await, 403, "a form of another site cannot send the page's header");
    assert_eq!(put_limits(&[("x-rollcall-page", "1"), ("sec-fetch-site", "same-site")]).await, 403);
    assert_eq!(put_limits(&[("x-rollcall-page", "1"), ("sec-fetch-site", "same-origin")]).await, 200);

    let api = fixture.cluster.nodes[0].api().with_token("v1ewer");
    let expected = [
        ("ann", "change the limits on connections", "node-2", json!(200)),
        ("ann", "change the limits on connections", "node-2", json!(403)),
        ("ann", "sign in (the provider calls them id-of-ann)", "node-1", json!(303)),
        ("eve", "sign in without a role here", "node-1", json!(403)),
    ];
    until("another node's audit log has all entries", HANG_TIMEOUT, || async {
        let list = api.get("audit").await?;
        let is_listed = |(user, what, node, status): &(&str, &str, &str, Value)| {
            let is_match = |change: &Value| {
                change["user"] == *user
                    && change["what"] == *what
                    && change["node"] == *node
                    && change["status"] == *status
            };
            list["items"].as_array().is_some_and(|items| items.iter().any(is_match))
        };
        if expected.iter().all(is_listed) { Ok(()) } else { Err(format!("{list:#}")) }
    })
    .await;
}
