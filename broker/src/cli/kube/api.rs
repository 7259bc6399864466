//! A minimal Kubernetes API client that authenticates with the pod's service account.

use std::path::Path;
use std::time::Duration;

use rollcall_outbound::web;
use rollcall_util::text;
use serde_json::Value;
use ureq::Agent;
use ureq::http::Request;

use super::error::KubeError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A Kubernetes resource type, identified by its path in the API.
#[derive(Clone, Copy)]
pub struct ResourceKind {
    /// The path of the API group with its version, such as `apis/apps/v1`.
    group: &'static str,
    plural: &'static str,
}

pub const SECRETS: ResourceKind = ResourceKind { group: "api/v1", plural: "secrets" };
pub const STATEFUL_SETS: ResourceKind = ResourceKind { group: "apis/apps/v1", plural: "statefulsets" };

/// A client for the objects in the pod's own namespace.
pub struct KubeClient {
    agent: Agent,
    server: String,
    namespace: String,
    token: String,
}

impl KubeClient {
    /// Creates a client from the pod's environment variables and its mounted service account.
    pub fn in_cluster(service_account_dir: &Path) -> Result<Self, KubeError> {
        let variable = |name| std::env::var(name).map_err(|_| KubeError::NotInPod(name));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let read = |name: &str| {
            let path = service_account_dir.join(name);
            text::read(&path)
                .map(|text| text.trim().to_owned())
                .map_err(|cause| KubeError::ReadServiceAccount { path, cause })
        };
        let config =
            Agent::config_builder().http_status_as_error(false).proxy(None).timeout_global(Some(REQUEST_TIMEOUT));
        let agent = web::configured_agent(config.build(), Some(&read("ca.crt")?));
        let namespace = read("namespace")?;
        let token = read("token")?;
        Ok(KubeClient { agent, server: format!("https://{host}:{port}"), namespace, token })
    }

    /// Fetches an object, or returns `None` if it does not exist.
    pub fn get(&self, kind: ResourceKind, name: &str) -> Result<Option<Value>, KubeError> {
        match self.send("GET", kind, name, "application/json", None) {
            Err(KubeError::Refused { status: 404, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    pub fn create(&self, kind: ResourceKind, object: &Value) -> Result<(), KubeError> {
        self.send("POST", kind, "", "application/json", Some(object)).map(drop)
    }

    /// Applies a JSON merge patch (RFC 7396). If `changes` has a `resourceVersion`, the server rejects the patch when
    /// the object has changed since that version.
    pub fn merge_patch(&self, kind: ResourceKind, name: &str, changes: &Value) -> Result<(), KubeError> {
        self.send("PATCH", kind, name, "application/merge-patch+json", Some(changes)).map(drop)
    }

    fn send(
        &self,
        method: &str,
        kind: ResourceKind,
        name: &str,
        content_type: &str,
        body: Option<&Value>,
    ) -> Result<Value, KubeError> {
        let name_segment = if name.is_empty() { String::new() } else { format!("/{name}") };
        let url = format!("{}/{}/namespaces/{}/{}{name_segment}", self.server, kind.group, self.namespace, kind.plural);
        let unreachable = |cause| KubeError::Unreachable { url: url.clone(), cause: Box::new(cause) };
        let request = Request::builder()
            .method(method)
            .uri(&url)
            .header("accept", "application/json")
            .header("content-type", content_type)
            .header("authorization", format!("Bearer {}", self.token));
        let response = match body {
            Some(body) => request.body(body.to_string()).map_err(Into::into).and_then(|r| self.agent.run(r)),
            None => request.body(()).map_err(Into::into).and_then(|r| self.agent.run(r)),
        };
        let mut response = response.map_err(unreachable)?;
        let text = response.body_mut().read_to_string().map_err(unreachable)?;
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        if response.status().is_success() {
            return Ok(json);
        }
        let message = json["message"].as_str().unwrap_or(&text).to_owned();
        Err(KubeError::Refused { status: response.status().as_u16(), message })
    }
}
