//! The answers of servers that were written for EMQX 5 or for mosquitto-go-auth.

use rollcall_config::access::GoAuthResponse;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::server::Reply;
use crate::emqx::RuleTopics;
use crate::{Action, Effect, Policy, Proof};

type Fields = Map<String, Value>;

/// Whether a server for mosquitto-go-auth says yes.
pub fn go_auth(reply: &Reply, response: GoAuthResponse) -> Result<bool, String> {
    if !(200..300).contains(&reply.status) {
        return Ok(false);
    }
    Ok(match response {
        GoAuthResponse::Status => true,
        GoAuthResponse::Text => reply.body == b"ok",
        // Go ignores the case of names, and many of these servers write `Ok`.
        GoAuthResponse::Json => {
            object(&reply.body)?.iter().any(|(name, value)| name.eq_ignore_ascii_case("ok") && *value == true)
        }
    })
}

/// Whether a server for EMQX allows it, or `None` for `ignore`; and all fields of its answer.
pub fn emqx(reply: &Reply) -> Result<(Option<bool>, Fields), String> {
    let fields = match reply.status {
        200 => object(&reply.body)?,
        status => return Ok(((status == 204).then_some(true), Fields::new())),
    };
    let result = match fields.get("result").and_then(Value::as_str) {
        Some("allow") => Some(true),
        Some("deny") => Some(false),
        _ => None,
    };
    Ok((result, fields))
}

fn object(body: &[u8]) -> Result<Fields, String> {
    serde_json::from_slice(body).map_err(|_| "the answer is not a JSON object".into())
}

/// What EMQX's fields say about a client that is allowed.
#[derive(Deserialize)]
struct Allowed {
    #[serde(default)]
    is_superuser: Value,
    client_attrs: Option<Fields>,
    /// Seconds since 1970.
    expire_at: Option<u64>,
    acl: Option<Vec<Rule>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    permission: Effect,
    action: String,
    topic: Option<String>,
    #[serde(default)]
    topics: Vec<String>,
    #[serde(default)]
    qos: Vec<u8>,
    retain: Option<bool>,
}

/// # Errors
/// If a field cannot be used.
pub fn proof(fields: Fields) -> Result<Proof, String> {
    let allowed: Allowed = serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())?;
    // These brokers have no permission to connect, so `access.default` is only about topics for such a client.
    let mut policies = vec![Policy::of(Effect::Allow, Action::Connect, Vec::new())];
    for rule in allowed.acl.unwrap_or_default() {
        policies.extend(rule.policies()?);
    }
    let attributes = allowed.client_attrs.into_iter().flatten();
    let said = &allowed.is_superuser;
    Ok(Proof {
        is_superuser: *said == true || *said == 1 || *said == "true" || *said == "1",
        attributes: attributes
            .filter_map(|(name, value)| Some((format!("Claim.{name}"), value.as_str()?.to_owned())))
            .collect(),
        policies: policies.into(),
        expires_at: allowed.expire_at.map(|seconds| seconds.min(u32::MAX.into()) * 1_000),
        ..Proof::of_bearer()
    })
}

impl Rule {
    fn policies(&self) -> Result<Vec<Policy>, String> {
        let actions = match self.action.as_str() {
            "publish" | "pub" => vec![Action::Publish],
            "subscribe" | "sub" => vec![Action::Subscribe],
            "all" => vec![Action::Publish, Action::Subscribe],
            other => return Err(format!("acl: {other:?} is none of publish, subscribe and all")),
        };
        let mut topics = RuleTopics::new(self.permission).with_attributes();
        self.topic.iter().chain(&self.topics).for_each(|topic| topics.add(topic));
        let policies = topics.into_policies().into_iter().map(|(matching, resources)| {
            let plain = Policy::of(self.permission, Action::Publish, resources);
            let policy =
                Policy { actions: actions.clone(), matching, qos: self.qos.clone(), retain: self.retain, ..plain };
            policy.check().map(|()| policy)
        });
        policies.collect()
    }
}
