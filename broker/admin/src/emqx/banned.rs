//! EMQX's `/banned` routes, backed by block rules. Rules with wildcards cannot be expressed there and are not listed.

use std::net::IpAddr;

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use ipnet::IpNet;
use rollcall_access::registry::parse_value;
use rollcall_access::{BLOCK_RULES_SECTION, BlockRule};
use rollcall_core::system_topics::emqx::format_rfc3339;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use rollcall_util::glob::has_wildcard;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::errors::error_response;
use super::listing::{EmqxPage, EmqxQuery, parse_time_ms, scan_roster};
use crate::audit::AuditOverride;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::problem::Problem;
use crate::registry::access::store_block_rule;
use crate::registry::write_entries;
use crate::state::AdminState;

/// What a ban matches: EMQX's `as` field.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BanKind {
    Clientid,
    Username,
    Peerhost,
    PeerhostNet,
}

/// Each kind of ban, with its query parameters for an exact match and for a substring match.
const BAN_KIND_PARAMETERS: [(BanKind, &str, &str); 4] = [
    (BanKind::Clientid, "clientid", "like_clientid"),
    (BanKind::Username, "username", "like_username"),
    (BanKind::Peerhost, "peerhost", "like_peerhost"),
    (BanKind::PeerhostNet, "peerhost_net", "like_peerhost_net"),
];

impl BanKind {
    /// Returns the block rule field for this kind of ban, and the first word of the rule's name.
    fn rule_field_and_prefix(self) -> (&'static str, &'static str) {
        match self {
            BanKind::Clientid => ("client_id", "client"),
            BanKind::Username => ("username", "user"),
            BanKind::Peerhost | BanKind::PeerhostNet => ("ip", "address"),
        }
    }

    fn is_valid_target(self, target: &str) -> bool {
        match self {
            BanKind::Clientid | BanKind::Username => !target.is_empty(),
            BanKind::Peerhost => target.parse::<IpAddr>().is_ok(),
            BanKind::PeerhostNet => target.parse::<IpNet>().is_ok(),
        }
    }
}

/// A block rule that EMQX's API can express.
struct BanEntry {
    /// The name of the block rule.
    name: String,
    kind: BanKind,
    /// The banned client id, username, address or network.
    target: String,
    /// When the ban expires, in milliseconds since the Unix epoch.
    until_ms: Option<u64>,
}

impl BanEntry {
    /// Iterates over all block rules without wildcards, including expired ones.
    fn all(roster: &Roster) -> impl Iterator<Item = BanEntry> {
        roster.registry_entries(BLOCK_RULES_SECTION, None).filter_map(|(name, value)| {
            let rule: Value = parse_value(value)?;
            let (kind, target) = BAN_KIND_PARAMETERS.iter().find_map(|(kind, ..)| {
                rule[kind.rule_field_and_prefix().0]
                    .as_str()
                    .filter(|target| kind.is_valid_target(target))
                    .map(|target| (*kind, target))
            })?;
            let is_exact = !has_wildcard(target) || rule["literal"] == true;
            is_exact.then(|| BanEntry {
                name: name.into(),
                kind,
                target: target.into(),
                until_ms: rule["expires_at"].as_u64(),
            })
        })
    }

    fn is_active(&self) -> bool {
        self.until_ms.is_none_or(|until| until > wall_ms())
    }

    fn to_block_rule(&self) -> Result<BlockRule, Problem> {
        let rule = json!({ self.kind.rule_field_and_prefix().0: self.target, "literal": has_wildcard(&self.target), "expires_at": self.until_ms });
        BlockRule::deserialize(rule).map_err(Problem::internal)
    }

    fn into_json(self) -> Value {
        let until = self.until_ms.map_or_else(|| "infinity".to_owned(), format_rfc3339);
        json!({ "as": self.kind, "who": self.target, "until": until, "by": "", "reason": "" })
    }
}

/// The body of `POST /api/v5/banned`.
#[derive(Deserialize)]
pub struct NewBan {
    r#as: BanKind,
    #[serde(rename = "who")]
    target: String,
    #[serde(default)]
    until: Value,
    reason: Option<String>,
}

impl NewBan {
    fn validate(&self) -> Result<BanEntry, Problem> {
        let kind = self.r#as;
        let target = self.target.clone();
        if !kind.is_valid_target(&target) {
            return Err(Problem::invalid("who: give a name, an address for peerhost, or a network for peerhost_net"));
        }
        let until = match &self.until {
            Value::Null => None,
            Value::String(text) if text == "infinity" => None,
            Value::String(text) => Some(parse_time_ms(text, 1000)),
            other => Some(parse_time_ms(&other.to_string(), 1000)),
        };
        let invalid_until =
            || Problem::invalid("until: give a time in the future, in seconds since 1970 or as in RFC 3339");
        let until_ms =
            until.map(|until| until.filter(|until| *until > wall_ms()).ok_or_else(invalid_until)).transpose()?;
        Ok(BanEntry { name: format!("{} {target}", kind.rule_field_and_prefix().1), kind, target, until_ms })
    }
}

/// Returns the bans of exactly this client, user or address, whatever their rules are named.
async fn find_bans(state: &AdminState, kind: BanKind, target: String) -> Result<Vec<BanEntry>, Problem> {
    scan_roster(state, move |roster| {
        Ok(BanEntry::all(roster).filter(|ban| ban.kind == kind && ban.target == target).collect())
    })
    .await
}

pub async fn list_bans(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<EmqxQuery>,
) -> Result<Json<EmqxPage>, Problem> {
    let listing = scan_roster(&state, move |roster| {
        let is_wanted = |ban: &BanEntry| {
            BAN_KIND_PARAMETERS.iter().all(|(kind, exactly, like)| {
                query.param_is_absent_or_matches(exactly, |target| *kind == ban.kind && target == ban.target)
                    && query.param_is_absent_or_matches(like, |part| *kind == ban.kind && ban.target.contains(part))
            })
        };
        query.paginate(BanEntry::all(roster).filter(BanEntry::is_active).filter(is_wanted), BanEntry::into_json)
    });
    listing.await.map(Json)
}

pub async fn create_ban(State(state): State<AdminState>, ApiJson(new): ApiJson<NewBan>) -> Result<Response, Problem> {
    let ban = new.validate()?;
    let existing = find_bans(&state, ban.kind, new.target).await?;
    if existing.iter().any(BanEntry::is_active) {
        return Ok(error_response(StatusCode::BAD_REQUEST, "ALREADY_EXISTS", "there is such a ban already"));
    }
    let is_taken = state.cluster()?.roster().registry_entry(BLOCK_RULES_SECTION, &ban.name).is_some();
    if is_taken && existing.iter().all(|expired| expired.name != ban.name) {
        return Err(Problem::invalid(format!("another block rule has the name {:?}: rename it", ban.name)));
    }
    let reason = new.reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    let detail = AuditOverride::Description(format!("block the {}{reason}", ban.name));
    let stored = store_block_rule(&state, &ban.name, &ban.to_block_rule()?).await;
    Ok((Extension(detail), stored.map(|_| Json(ban.into_json()))).into_response())
}

pub async fn remove_ban(
    State(state): State<AdminState>,
    ApiPath((kind, target)): ApiPath<(BanKind, String)>,
) -> Result<StatusCode, Problem> {
    let bans = find_bans(&state, kind, target).await?;
    if bans.is_empty() {
        return Err(Problem::not_found("there is no such ban; see /api/v5/banned"));
    }
    write_entries(&state, BLOCK_RULES_SECTION, bans.into_iter().map(|ban| (ban.name, None)).collect()).await?;
    Ok(StatusCode::NO_CONTENT)
}
