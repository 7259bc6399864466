//! Simulates an operator who changes passwords, block rules and policies through random nodes, and runs the affected
//! clients, for P10.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::api::{Method, StatusCode};
use crate::history::{Revocation, RevocationLift, RevokedAccess, RunTime};
use crate::load::{LoadContext, member};
use crate::mqtt::wire::Login;

/// How many clients log in as each operator's user.
pub const CLIENTS_PER_OPERATOR: usize = 3;
/// How long a revocation stays in force. The longer range makes a partitioned node fence itself meanwhile.
const REVOCATION_DURATION_MS: [std::ops::Range<u64>; 2] = [200..4_000, 10_000..15_000];

/// Runs one operator and its clients until the workload stops.
pub async fn run(context: LoadContext, number: usize, mut rng: SmallRng) {
    let unknown_user = Login { username: format!("member-{number}.0"), password: "none".into() };
    let login = Arc::new(Mutex::new(unknown_user));
    let mut members = JoinSet::new();
    for member in 0..CLIENTS_PER_OPERATOR {
        members.spawn(member::run(
            context.clone(),
            member.to_string(),
            Arc::clone(&login),
            SmallRng::from_rng(&mut rng),
        ));
    }
    let mut users = 0u32;
    while context.is_running() {
        users += 1;
        let username = format!("member-{number}.{users}");
        let own_rng = SmallRng::from_rng(&mut rng);
        let login = Arc::clone(&login);
        let revocations = Vec::new();
        let password_count = 0;
        let mut operator =
            AccessOperator { context: &context, rng: own_rng, login, username, revocations, password_count };
        let result = operator.change_access_repeatedly().await;
        let revocations = operator.revocations;
        context.recorder.update(|history| history.revocations.extend(revocations));
        // A change with an unknown outcome may take effect at any time, so the next round uses a new user.
        if let Err(UnknownOutcome) = result {
            context.sleep_random(&mut rng, 100..1_000).await;
        }
    }
    members.join_all().await;
}

/// A request failed or timed out, so its change may or may not take effect.
struct UnknownOutcome;

/// Changes the access of one user, and records each change.
struct AccessOperator<'a> {
    context: &'a LoadContext,
    rng: SmallRng,
    /// The current credentials, shared with the user's clients.
    login: Arc<Mutex<Login>>,
    username: String,
    revocations: Vec<Revocation>,
    password_count: u32,
}

impl AccessOperator<'_> {
    async fn change_access_repeatedly(&mut self) -> Result<(), UnknownOutcome> {
        let mut account = self.set_password(None).await?;
        while self.context.is_running() {
            self.context.sleep_random(&mut self.rng, 500..2_500).await;
            let client_ids = format!("{}-*", self.username);
            let username = self.username.clone();
            match self.rng.random_range(0..6) {
                0 => account = self.set_password(Some(account)).await?,
                1 => {
                    account = self.remove_user(account).await?;
                    self.wait_before_lifting().await;
                    account = self.set_password(Some(account)).await?;
                }
                2 => {
                    self.apply_temporary_rule("block-rules", json!({ "client_id": client_ids }), RevokedAccess::Connect)
                        .await?
                }
                3 => {
                    self.apply_temporary_rule("block-rules", json!({ "username": username }), RevokedAccess::Connect)
                        .await?
                }
                4 => {
                    let policy = json!({ "effect": "deny", "actions": ["connect"], "username": username });
                    self.apply_temporary_rule("policies", policy, RevokedAccess::Connect).await?;
                }
                _ => {
                    let topic = member::topic(&username);
                    let policy =
                        json!({ "effect": "deny", "actions": ["sub"], "resources": [topic], "client_id": client_ids });
                    self.apply_temporary_rule("policies", policy, RevokedAccess::Subscriptions).await?;
                }
            }
        }
        Ok(())
    }

    async fn wait_before_lifting(&mut self) {
        let range = REVOCATION_DURATION_MS[usize::from(self.rng.random_bool(0.3))].clone();
        self.context.sleep_random(&mut self.rng, range).await;
    }

    /// Sets a new, unique password, and returns the index of its revocation. `previous` is the user change that it
    /// replaces.
    async fn set_password(&mut self, previous: Option<usize>) -> Result<usize, UnknownOutcome> {
        self.password_count += 1;
        let password = format!("{}-{}", self.username, self.password_count);
        let revoked = RevokedAccess::Login { password: Some(password.clone()) };
        let account = self.change_user(previous, Method::PUT, Some(json!({ "password": password })), revoked).await?;
        *self.login.lock() = Login { username: self.username.clone(), password };
        Ok(account)
    }

    async fn remove_user(&mut self, previous: usize) -> Result<usize, UnknownOutcome> {
        self.change_user(Some(previous), Method::DELETE, None, RevokedAccess::Login { password: None }).await
    }

    /// Sends a request for the user, marks `previous` as lifted, and returns the index of the new revocation.
    async fn change_user(
        &mut self,
        previous: Option<usize>,
        method: Method,
        body: Option<Value>,
        revoked: RevokedAccess,
    ) -> Result<usize, UnknownOutcome> {
        let path = format!("users/{}", self.username);
        let (requested_at, acknowledged_at) = self.send_request(method, &path, body).await;
        if let Some(previous) = previous {
            self.revocations[previous].lifted = Some(RevocationLift { requested_at, acknowledged_at });
        }
        self.record_revocation(revoked, requested_at, acknowledged_at)
    }

    /// Creates a block rule or policy, and deletes it after a while.
    async fn apply_temporary_rule(
        &mut self,
        section: &str,
        body: Value,
        revoked: RevokedAccess,
    ) -> Result<(), UnknownOutcome> {
        let path = format!("{section}/{}", self.username);
        let (requested_at, acknowledged_at) = self.send_request(Method::PUT, &path, Some(body)).await;
        let index = self.record_revocation(revoked, requested_at, acknowledged_at)?;
        self.wait_before_lifting().await;
        let (requested_at, acknowledged_at) = self.send_request(Method::DELETE, &path, None).await;
        self.revocations[index].lifted = Some(RevocationLift { requested_at, acknowledged_at });
        acknowledged_at.map(drop).ok_or(UnknownOutcome)
    }

    fn record_revocation(
        &mut self,
        revoked: RevokedAccess,
        requested_at: RunTime,
        acknowledged_at: Option<RunTime>,
    ) -> Result<usize, UnknownOutcome> {
        self.revocations.push(Revocation {
            username: self.username.clone(),
            revoked,
            requested_at,
            acknowledged_at,
            lifted: None,
        });
        if acknowledged_at.is_some() { Ok(self.revocations.len() - 1) } else { Err(UnknownOutcome) }
    }

    /// Sends a request to a random node. Returns when it was sent and, if it succeeded, when it was acknowledged.
    async fn send_request(&mut self, method: Method, path: &str, body: Option<Value>) -> (RunTime, Option<RunTime>) {
        let recorder = &self.context.recorder;
        let node = self.context.random_node(&mut self.rng);
        let requested_at = recorder.now();
        let status = self.context.api.send(node, method, path, body.as_ref()).await.map(|(status, _)| status);
        let acknowledged_at = recorder.now();
        if status.as_ref().is_ok_and(|status| *status == StatusCode::NOT_FOUND) {
            recorder.record_finding(format!("P8: {path} was created, but is missing on node-{node}"));
        }
        (requested_at, status.is_ok_and(|status| status.is_success()).then_some(acknowledged_at))
    }
}
