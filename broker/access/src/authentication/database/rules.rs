//! Converts the rows of `access.database.acl_query` to policies.
//!
//! A row that cannot be read refuses the client, because it may have been meant to deny something.

use std::sync::Arc;

use serde_json::Value;

use super::driver::{DatabaseKind, DatabaseRow, MAX_ROWS};
use super::pool::DatabasePool;
use super::query::QueryTemplate;
use crate::PolicyAction::{Publish, Receive, Subscribe};
use crate::authentication::remote::compat::EmqxAclRule;
use crate::mosquitto::pattern_resource;
use crate::{LoginError, Policy, PolicyAction, PolicyEffect, ProvedIdentity};

/// The values of `${acc}` in go-auth's SQL queries, each with the actions that its topics allow.
const SQL_ACCESS: &[(&str, &[PolicyAction])] = &[("1", &[Receive]), ("2", &[Publish]), ("4", &[Subscribe])];
/// The same for Redis, where the values are the suffixes of go-auth's sets.
const REDIS_ACCESS: &[(&str, &[PolicyAction])] =
    &[("racls", &[Receive]), ("wacls", &[Publish]), ("rwacls", &[Receive, Publish]), ("sacls", &[Subscribe])];

/// Reads rules with the columns `permission`, `action`, `topic`, `qos` and `retain`.
pub async fn read_emqx(
    pool: &Arc<DatabasePool>,
    query: &QueryTemplate,
    client: ProvedIdentity<'_>,
) -> Result<Vec<Policy>, LoginError> {
    let mut policies = Vec::new();
    for row in read_rows(pool, query, client, "").await? {
        let topic = as_text(row.get("topic"))?;
        if as_text(row.get("permission"))? == "allow" && query.may_have_injected_wildcard(client.into(), topic) {
            continue;
        }
        let columns = ["permission", "action", "topic", "qos", "retain"].into_iter();
        let fields: Value = columns.filter_map(|name| Some((name, String::from_utf8_lossy(row.get(name)?)))).collect();
        let rule: EmqxAclRule = serde_json::from_value(fields).map_err(|_| LoginError::RulesInvalid)?;
        policies.extend(rule.to_policies().map_err(|_| LoginError::RulesInvalid)?);
    }
    Ok(policies)
}

/// Reads the allowed topics for each kind of access. Everything else is denied.
pub async fn read_go_auth(
    pool: &Arc<DatabasePool>,
    query: &QueryTemplate,
    client: ProvedIdentity<'_>,
    kind: DatabaseKind,
) -> Result<Vec<Policy>, LoginError> {
    let accesses = if kind == DatabaseKind::Redis { REDIS_ACCESS } else { SQL_ACCESS };
    let mut policies = Vec::new();
    for &(access, actions) in accesses {
        for row in read_rows(pool, query, client, access).await? {
            let topic = as_text(row.first())?;
            if query.may_have_injected_wildcard(client.into(), topic) {
                continue;
            }
            let policy = Policy::allowing(actions, vec![pattern_resource(topic)]);
            policy.check().map_err(|_| LoginError::RulesInvalid)?;
            policies.push(policy);
        }
    }
    policies.extend([Publish, Subscribe, Receive].map(|action| Policy::new(PolicyEffect::Deny, action, Vec::new())));
    Ok(policies)
}

async fn read_rows(
    pool: &Arc<DatabasePool>,
    query: &QueryTemplate,
    client: ProvedIdentity<'_>,
    access: &str,
) -> Result<Vec<DatabaseRow>, LoginError> {
    let rows = pool.read_rights(query.bind(client.into(), access)).await?;
    if rows.len() > MAX_ROWS { Err(LoginError::RulesInvalid) } else { Ok(rows) }
}

fn as_text(value: Option<&[u8]>) -> Result<&str, LoginError> {
    value.and_then(|bytes| std::str::from_utf8(bytes).ok()).ok_or(LoginError::RulesInvalid)
}
