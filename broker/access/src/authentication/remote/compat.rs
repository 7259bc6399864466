//! Parses the responses of authentication servers that were written for EMQX 5 or mosquitto-go-auth.

use rollcall_config::access::GoAuthResponseMode;
use rollcall_util::percent;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::server::{AuthServerResponse, ResponseError};
use crate::emqx::{RuleTopics, WildcardScope};
use crate::{Policy, PolicyAction, PolicyEffect, PolicyError, Proof};

type ResponseFields = Map<String, Value>;

/// The fields that describe an allowed client in an EMQX response are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ClientFieldsError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("acl: qos: {0} is not a list of 0, 1 and 2")]
    InvalidQos(Value),
    #[error("acl: retain: {0} is not one of true, false and \"all\"")]
    InvalidRetain(Value),
    #[error("acl: {0:?} is not one of publish, subscribe and all")]
    UnknownAction(String),
    #[error(transparent)]
    Policy(#[from] PolicyError),
}

/// Returns whether the response of a mosquitto-go-auth server allows the request.
pub fn parse_go_auth_response(reply: &AuthServerResponse, mode: GoAuthResponseMode) -> Result<bool, ResponseError> {
    if !(200..300).contains(&reply.status) {
        return Ok(false);
    }
    Ok(match mode {
        GoAuthResponseMode::Status => true,
        GoAuthResponseMode::Text => reply.body == b"ok",
        // Go matches JSON field names case-insensitively, and many of these servers write `Ok`.
        GoAuthResponseMode::Json => parse_json_object(&reply.body)?
            .iter()
            .any(|(name, value)| name.eq_ignore_ascii_case("ok") && *value == true),
    })
}

/// Parses the response of an EMQX server into its verdict (allow, deny, or `None` for `ignore`) and all of its fields.
pub fn parse_emqx_response(reply: &AuthServerResponse) -> Result<(Option<bool>, ResponseFields), ResponseError> {
    let fields = match reply.status {
        200 if reply.is_form => parse_json_object(&reply.body).unwrap_or_else(|_| parse_form(&reply.body)),
        200 => parse_json_object(&reply.body)?,
        status => return Ok(((status == 204).then_some(true), ResponseFields::new())),
    };
    let result = match fields.get("result").and_then(Value::as_str) {
        Some("allow") => Some(true),
        Some("deny") => Some(false),
        _ => None,
    };
    Ok((result, fields))
}

fn parse_json_object(body: &[u8]) -> Result<ResponseFields, ResponseError> {
    serde_json::from_slice(body).map_err(|_| ResponseError::NotJsonObject)
}

fn parse_form(body: &[u8]) -> ResponseFields {
    let decode = |text: &str| percent::decode_lossy(&text.replace('+', " "));
    let body = String::from_utf8_lossy(body);
    let pairs = body.trim().split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decode(name), decode(value).into())).collect()
}

/// The fields in which an EMQX server describes a client that it allows.
#[derive(Deserialize)]
struct EmqxClientFields {
    #[serde(default)]
    is_superuser: Value,
    client_attrs: Option<ResponseFields>,
    /// When the login expires, in seconds since the Unix epoch.
    expire_at: Option<u64>,
    acl: Option<Vec<EmqxAclRule>>,
}

/// One rule in the `acl` field of an EMQX response. Unknown fields are ignored, as in EMQX.
#[derive(Deserialize)]
pub struct EmqxAclRule {
    permission: PolicyEffect,
    action: String,
    topic: Option<String>,
    #[serde(default)]
    topics: Vec<String>,
    #[serde(default)]
    qos: Value,
    #[serde(default)]
    retain: Value,
}

/// Converts the fields of an allowing EMQX response into a [`Proof`] with attributes and policies.
///
/// # Errors
/// Fails if a field or an ACL rule is invalid.
pub fn build_proof(fields: ResponseFields) -> Result<Proof, ClientFieldsError> {
    let allowed: EmqxClientFields = serde_json::from_value(Value::Object(fields))?;
    // EMQX and Mosquitto have no separate permission to connect, so for such a client `access.default` only applies to
    // topics.
    let mut policies = vec![Policy::new(PolicyEffect::Allow, PolicyAction::Connect, Vec::new())];
    for rule in allowed.acl.unwrap_or_default() {
        policies.extend(rule.to_policies()?);
    }
    let attributes = allowed.client_attrs.into_iter().flatten();
    Ok(Proof {
        is_superuser: is_true(&allowed.is_superuser),
        attributes: attributes
            .filter_map(|(name, value)| Some((format!("Claim.{name}"), value.as_str()?.to_owned())))
            .collect(),
        policies: policies.into(),
        expires_at_ms: allowed.expire_at.map(|seconds| seconds.min(u32::MAX.into()) * 1_000),
        ..Proof::of_bearer()
    })
}

/// Returns the value as an integer, also if it is written as a string.
fn as_integer(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn is_true(value: &Value) -> bool {
    *value == true || *value == "true" || as_integer(value).is_some_and(|number| number >= 1)
}

impl EmqxAclRule {
    /// Parses `qos`, which is one level, a list, or comma-separated levels. An empty result matches all levels.
    fn qos(&self) -> Result<Vec<u8>, ClientFieldsError> {
        let levels = match &self.qos {
            Value::Null => Vec::new(),
            Value::String(text) => text.split(',').map(Value::from).collect(),
            Value::Array(levels) => levels.clone(),
            level => vec![level.clone()],
        };
        let levels = levels.iter().map(|level| u8::try_from(as_integer(level)?).ok()).collect::<Option<_>>();
        levels.ok_or_else(|| ClientFieldsError::InvalidQos(self.qos.clone()))
    }

    fn retain(&self) -> Result<Option<bool>, ClientFieldsError> {
        match (&self.retain, self.retain.as_str(), as_integer(&self.retain)) {
            (Value::Null, ..) | (_, Some("all"), _) => Ok(None),
            (Value::Bool(true), ..) | (_, Some("true"), _) | (.., Some(1)) => Ok(Some(true)),
            (Value::Bool(false), ..) | (_, Some("false"), _) | (.., Some(0)) => Ok(Some(false)),
            (other, ..) => Err(ClientFieldsError::InvalidRetain(other.clone())),
        }
    }

    pub fn to_policies(&self) -> Result<Vec<Policy>, ClientFieldsError> {
        let actions = match self.action.as_str() {
            "publish" | "pub" => vec![PolicyAction::Publish],
            "subscribe" | "sub" => vec![PolicyAction::Subscribe],
            "all" => vec![PolicyAction::Publish, PolicyAction::Subscribe],
            other => return Err(ClientFieldsError::UnknownAction(other.to_owned())),
        };
        if self.qos.as_array().is_some_and(Vec::is_empty) {
            // In EMQX, such a rule matches nothing.
            return Ok(Vec::new());
        }
        let qos = self.qos()?;
        let retain = if actions == [PolicyAction::Subscribe] { None } else { self.retain()? };
        let mut topics = RuleTopics::new(self.permission, WildcardScope::AllTopics).with_attributes();
        self.topic.iter().chain(&self.topics).for_each(|topic| topics.add(topic));
        let policies = topics.into_policies().into_iter().map(|(matching, resources)| {
            let plain = Policy::new(self.permission, PolicyAction::Publish, resources);
            let policy = Policy { actions: actions.clone(), matching, qos: qos.clone(), retain, ..plain };
            policy.check()?;
            Ok(policy)
        });
        policies.collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_conditions(extra: Value) -> Result<(Vec<u8>, Option<bool>), ClientFieldsError> {
        let mut rule = json!({ "permission": "allow", "action": "publish", "topic": "a/#" });
        rule.as_object_mut()
            .expect("expected a JSON object")
            .extend(extra.as_object().expect("expected a JSON object").clone());
        let proof = build_proof(ResponseFields::from_iter([("acl".to_owned(), json!([rule]))]))?;
        Ok((proof.policies[1].qos.clone(), proof.policies[1].retain))
    }

    /// The forms are those of `emqx_authz_rule_raw.erl` in EMQX 5.8.9.
    #[test]
    fn acl_rules_parse_in_every_form_that_emqx_accepts() {
        let parse = |extra| parse_conditions(extra).expect("rule should be valid");
        assert_eq!(parse(json!({ "qos": 1, "retain": "all", "id": 7 })), (vec![1], None));
        assert_eq!(parse(json!({ "qos": "0,1", "retain": 0 })), (vec![0, 1], Some(false)));
        assert_eq!(parse(json!({ "qos": ["1", 2], "retain": "true" })), (vec![1, 2], Some(true)));
        assert_eq!(parse(json!({ "qos": null, "retain": "1" })), (vec![], Some(true)));
        for bad in [json!({ "qos": 3 }), json!({ "qos": "one" }), json!({ "retain": 2 })] {
            assert!(parse_conditions(bad.clone()).is_err(), "{bad}");
        }
    }

    #[test]
    fn form_encoded_response_is_parsed() {
        let reply = AuthServerResponse {
            status: 200,
            is_form: true,
            body: b"result=allow&is_superuser=2&note=a+b%21".to_vec(),
        };
        let (result, fields) = parse_emqx_response(&reply).expect("failed to parse form");
        assert_eq!((result, &fields["note"]), (Some(true), &json!("a b!")));
        assert!(build_proof(fields).expect("invalid client fields").is_superuser);
    }
}
