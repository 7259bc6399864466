//! The Kubernetes API, as a pod reaches it with its service account.

use std::path::Path;
use std::time::Duration;

use rollcall_outbound::web;
use rollcall_util::text;
use serde_json::Value;
use ureq::Agent;
use ureq::http::Request;

use super::error::Error;

/// For one request.
const ANSWER: Duration = Duration::from_secs(10);

/// A kind of object, by its place in the API.
#[derive(Clone, Copy)]
pub struct Kind {
    group: &'static str,
    plural: &'static str,
}

pub const SECRETS: Kind = Kind { group: "api/v1", plural: "secrets" };
pub const STATEFUL_SETS: Kind = Kind { group: "apis/apps/v1", plural: "statefulsets" };

pub struct Api {
    agent: Agent,
    server: String,
    namespace: String,
    token: String,
}

impl Api {
    pub fn of_pod(account: &Path) -> Result<Self, Error> {
        let variable = |name| std::env::var(name).map_err(|_| Error::NotInPod(name));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let read = |name: &str| {
            let path = account.join(name);
            text::read(&path).map(|text| text.trim().to_owned()).map_err(|cause| Error::Account { path, cause })
        };
        let agent = Agent::config_builder()
            .tls_config(web::tls(Some(&read("ca.crt")?)))
            .http_status_as_error(false)
            .proxy(None)
            .timeout_global(Some(ANSWER))
            .build()
            .new_agent();
        let namespace = read("namespace")?;
        let token = read("token")?;
        Ok(Api { agent, server: format!("https://{host}:{port}"), namespace, token })
    }

    /// `None` if there is no object with this name.
    pub fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>, Error> {
        match self.send("GET", kind, name, "application/json", None) {
            Err(Error::Refused { status: 404, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    pub fn create(&self, kind: Kind, object: &Value) -> Result<(), Error> {
        self.send("POST", kind, "", "application/json", Some(object)).map(drop)
    }

    /// Changes the fields that `changes` contains (RFC 7396). With a `resourceVersion`, it is refused if the object has
    /// changed since then.
    pub fn merge(&self, kind: Kind, name: &str, changes: &Value) -> Result<(), Error> {
        self.send("PATCH", kind, name, "application/merge-patch+json", Some(changes)).map(drop)
    }

    fn send(&self, method: &str, kind: Kind, name: &str, form: &str, body: Option<&Value>) -> Result<Value, Error> {
        let below = if name.is_empty() { String::new() } else { format!("/{name}") };
        let url = format!("{}/{}/namespaces/{}/{}{below}", self.server, kind.group, self.namespace, kind.plural);
        let unreachable = |cause| Error::Unreachable { url: url.clone(), cause: Box::new(cause) };
        let request = Request::builder()
            .method(method)
            .uri(&url)
            .header("accept", "application/json")
            .header("content-type", form)
            .header("authorization", format!("Bearer {}", self.token));
        let answer = match body {
            Some(body) => request.body(body.to_string()).map_err(Into::into).and_then(|r| self.agent.run(r)),
            None => request.body(()).map_err(Into::into).and_then(|r| self.agent.run(r)),
        };
        let mut answer = answer.map_err(unreachable)?;
        let text = answer.body_mut().read_to_string().map_err(unreachable)?;
        let told: Value = serde_json::from_str(&text).unwrap_or_default();
        if answer.status().is_success() {
            return Ok(told);
        }
        let message = told["message"].as_str().unwrap_or(&text).to_owned();
        Err(Error::Refused { status: answer.status().as_u16(), message })
    }
}
