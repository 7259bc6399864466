//! For P10: an operator who changes at any node who may be here and what it may do, and the clients that this concerns.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::history::{At, Lifted, Revocation, Revoked};
use crate::load::{Scene, member};
use crate::mqtt::wire::Login;

/// Clients of each operator.
pub const MEMBERS: usize = 3;
/// How long a change is left as it is; the longer ones, so that a node that is cut off must fence itself meanwhile.
const HOLD_MS: [std::ops::Range<u64>; 2] = [200..4_000, 10_000..15_000];
/// Longer than a node tries to decide.
const ANSWER: Duration = Duration::from_secs(15);

pub async fn work(scene: Scene, number: usize, mut rng: SmallRng) {
    let Ok(http) = reqwest::Client::builder().timeout(ANSWER).build() else { return };
    let nobody = Login { username: format!("member-{number}.0"), password: "none".into() };
    let login = Arc::new(Mutex::new(nobody));
    let mut members = JoinSet::new();
    for member in 0..MEMBERS {
        members.spawn(member::work(
            scene.clone(),
            member.to_string(),
            Arc::clone(&login),
            SmallRng::from_rng(&mut rng),
        ));
    }
    let mut users = 0u32;
    while scene.working() {
        users += 1;
        let username = format!("member-{number}.{users}");
        let own_rng = SmallRng::from_rng(&mut rng);
        let login = Arc::clone(&login);
        let entered = Vec::new();
        let passwords = 0;
        let mut operator = Operator { scene: &scene, http: &http, rng: own_rng, login, username, entered, passwords };
        let governed = operator.govern().await;
        let entered = operator.entered;
        scene.recorder.add(|history| history.revocations.extend(entered));
        // What was not answered may be carried out at any time: nobody uses that name again.
        if let Err(Unanswered) = governed {
            scene.pause(&mut rng, 100..1_000).await;
        }
    }
    members.join_all().await;
}

/// A change was not answered, or by an error.
struct Unanswered;

struct Operator<'a> {
    scene: &'a Scene,
    http: &'a reqwest::Client,
    rng: SmallRng,
    /// What the clients are told to show.
    login: Arc<Mutex<Login>>,
    username: String,
    entered: Vec<Revocation>,
    passwords: u32,
}

impl Operator<'_> {
    async fn govern(&mut self) -> Result<(), Unanswered> {
        let mut account = self.set_password(None).await?;
        while self.scene.working() {
            self.scene.pause(&mut self.rng, 500..2_500).await;
            let client_ids = format!("{}-*", self.username);
            let username = self.username.clone();
            match self.rng.random_range(0..6) {
                0 => account = self.set_password(Some(account)).await?,
                1 => {
                    account = self.remove_user(account).await?;
                    self.hold().await;
                    account = self.set_password(Some(account)).await?;
                }
                2 => self.rule("block-rules", json!({ "client_id": client_ids }), Revoked::Presence).await?,
                3 => self.rule("block-rules", json!({ "username": username }), Revoked::Presence).await?,
                4 => {
                    let policy = json!({ "effect": "deny", "actions": ["connect"], "username": username });
                    self.rule("policies", policy, Revoked::Presence).await?;
                }
                _ => {
                    let topic = member::topic(&username);
                    let policy =
                        json!({ "effect": "deny", "actions": ["sub"], "resources": [topic], "client_id": client_ids });
                    self.rule("policies", policy, Revoked::Subscriptions).await?;
                }
            }
        }
        Ok(())
    }

    async fn hold(&mut self) {
        let range = HOLD_MS[usize::from(self.rng.random_bool(0.3))].clone();
        self.scene.pause(&mut self.rng, range).await;
    }

    /// A password that was never there before; in the place of `before`, if the user has one or had one.
    async fn set_password(&mut self, before: Option<usize>) -> Result<usize, Unanswered> {
        self.passwords += 1;
        let password = format!("{}-{}", self.username, self.passwords);
        let revoked = Revoked::Login { password: Some(password.clone()) };
        let account = self.change_user(before, Method::PUT, Some(json!({ "password": password })), revoked).await?;
        *self.login.lock() = Login { username: self.username.clone(), password };
        Ok(account)
    }

    async fn remove_user(&mut self, before: usize) -> Result<usize, Unanswered> {
        self.change_user(Some(before), Method::DELETE, None, Revoked::Login { password: None }).await
    }

    /// Where in `entered` it stands.
    async fn change_user(
        &mut self,
        before: Option<usize>,
        method: Method,
        body: Option<Value>,
        revoked: Revoked,
    ) -> Result<usize, Unanswered> {
        let path = format!("users/{}", self.username);
        let (asked, answered) = self.ask(method, &path, body).await;
        if let Some(before) = before {
            self.entered[before].lifted = Some(Lifted { asked, answered });
        }
        self.enter(revoked, asked, answered)
    }

    /// Enters a rule, and removes it after a while.
    async fn rule(&mut self, section: &str, body: Value, revoked: Revoked) -> Result<(), Unanswered> {
        let path = format!("{section}/{}", self.username);
        let (asked, answered) = self.ask(Method::PUT, &path, Some(body)).await;
        let rule = self.enter(revoked, asked, answered)?;
        self.hold().await;
        let (asked, answered) = self.ask(Method::DELETE, &path, None).await;
        self.entered[rule].lifted = Some(Lifted { asked, answered });
        answered.map(drop).ok_or(Unanswered)
    }

    fn enter(&mut self, revoked: Revoked, asked: At, answered: Option<At>) -> Result<usize, Unanswered> {
        self.entered.push(Revocation { username: self.username.clone(), revoked, asked, answered, lifted: None });
        if answered.is_some() { Ok(self.entered.len() - 1) } else { Err(Unanswered) }
    }

    /// When it was asked and, if it was done, answered.
    async fn ask(&mut self, method: Method, path: &str, body: Option<Value>) -> (At, Option<At>) {
        let recorder = &self.scene.recorder;
        let node = self.scene.any_node(&mut self.rng);
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.scene.http[node]);
        let mut request = self.http.request(method, url);
        if let Some(body) = body {
            request = request.json(&body);
        }
        let asked = recorder.now();
        let status = request.send().await.map(|answer| answer.status());
        let answered = recorder.now();
        if status.as_ref().is_ok_and(|status| *status == StatusCode::NOT_FOUND) {
            recorder.finding(format!("P8: {path} was entered, and is not there at node-{node}"));
        }
        (asked, status.is_ok_and(|status| status.is_success()).then_some(answered))
    }
}
