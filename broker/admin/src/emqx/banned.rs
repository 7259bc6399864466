//! Block rules, as EMQX's list of banned clients. Rules with wildcards have no place in that list.

use std::net::IpAddr;

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use ipnet::IpNet;
use rollcall_access::registry::parsed;
use rollcall_access::{BLOCK_RULES, Block};
use rollcall_core::system_topics::emqx::date;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use rollcall_util::glob::has_wildcard;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::errors::failure;
use super::listing::{Page, Parameters, moment, search};
use crate::audit::Detail;
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::problem::Problem;
use crate::registry::access::store_block;
use crate::registry::write_all;
use crate::state::AdminState;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Clientid,
    Username,
    Peerhost,
    PeerhostNet,
}

/// Each kind with the parameters that search for it: exactly, and by a part.
const KINDS: [(Kind, &str, &str); 4] = [
    (Kind::Clientid, "clientid", "like_clientid"),
    (Kind::Username, "username", "like_username"),
    (Kind::Peerhost, "peerhost", "like_peerhost"),
    (Kind::PeerhostNet, "peerhost_net", "like_peerhost_net"),
];

impl Kind {
    /// The field of a block rule, and the word with which the rule's name begins.
    fn in_rule(self) -> (&'static str, &'static str) {
        match self {
            Kind::Clientid => ("client_id", "client"),
            Kind::Username => ("username", "user"),
            Kind::Peerhost | Kind::PeerhostNet => ("ip", "address"),
        }
    }

    fn takes(self, who: &str) -> bool {
        match self {
            Kind::Clientid | Kind::Username => !who.is_empty(),
            Kind::Peerhost => who.parse::<IpAddr>().is_ok(),
            Kind::PeerhostNet => who.parse::<IpNet>().is_ok(),
        }
    }
}

struct Ban {
    /// The name of the block rule.
    name: String,
    kind: Kind,
    who: String,
    /// In milliseconds since 1970.
    until: Option<u64>,
}

impl Ban {
    fn all(roster: &Roster) -> impl Iterator<Item = Ban> {
        roster.entries(BLOCK_RULES, None).filter_map(|(name, value)| {
            let rule: Value = parsed(value)?;
            let (kind, who) = KINDS.iter().find_map(|(kind, ..)| {
                rule[kind.in_rule().0].as_str().filter(|who| kind.takes(who)).map(|who| (*kind, who))
            })?;
            let is_exact = !has_wildcard(who) || rule["literal"] == true;
            is_exact.then(|| Ban { name: name.into(), kind, who: who.into(), until: rule["expires_at"].as_u64() })
        })
    }

    fn is_in_force(&self) -> bool {
        self.until.is_none_or(|until| until > wall_ms())
    }

    fn rule(&self) -> Result<Block, Problem> {
        let rule =
            json!({ self.kind.in_rule().0: self.who, "literal": has_wildcard(&self.who), "expires_at": self.until });
        Block::deserialize(rule).map_err(|error| Problem::internal(error.to_string()))
    }

    fn view(self) -> Value {
        let until = self.until.map_or_else(|| "infinity".to_owned(), date);
        json!({ "as": self.kind, "who": self.who, "until": until, "by": "", "reason": "" })
    }
}

#[derive(Deserialize)]
pub struct NewBan {
    r#as: Kind,
    who: String,
    #[serde(default)]
    until: Value,
    reason: Option<String>,
}

impl NewBan {
    fn read(&self) -> Result<Ban, Problem> {
        let kind = self.r#as;
        let who = self.who.clone();
        if !kind.takes(&who) {
            return Err(Problem::invalid("who: give a name, an address for peerhost, or a network for peerhost_net"));
        }
        let until = match &self.until {
            Value::Null => None,
            Value::String(text) if text == "infinity" => None,
            Value::String(text) => Some(moment(text, 1000)),
            other => Some(moment(&other.to_string(), 1000)),
        };
        let wrong = || Problem::invalid("until: give a time in the future, in seconds since 1970 or as in RFC 3339");
        let until = until.map(|until| until.filter(|until| *until > wall_ms()).ok_or_else(wrong)).transpose()?;
        Ok(Ban { name: format!("{} {who}", kind.in_rule().1), kind, who, until })
    }
}

/// The rules about exactly this client, user or address, whatever their names.
async fn about(state: &AdminState, kind: Kind, who: String) -> Result<Vec<Ban>, Problem> {
    search(state, move |roster| Ok(Ban::all(roster).filter(|ban| ban.kind == kind && ban.who == who).collect())).await
}

pub async fn list(State(state): State<AdminState>, QueryOf(asked): QueryOf<Parameters>) -> Result<Json<Page>, Problem> {
    let listing = search(&state, move |roster| {
        let is_wanted = |ban: &Ban| {
            KINDS.iter().all(|(kind, exactly, like)| {
                asked.allows(exactly, |who| *kind == ban.kind && who == ban.who)
                    && asked.allows(like, |part| *kind == ban.kind && ban.who.contains(part))
            })
        };
        asked.page(Ban::all(roster).filter(Ban::is_in_force).filter(is_wanted), Ban::view)
    });
    listing.await.map(Json)
}

pub async fn create(State(state): State<AdminState>, BodyOf(new): BodyOf<NewBan>) -> Result<Response, Problem> {
    let ban = new.read()?;
    let before = about(&state, ban.kind, new.who).await?;
    if before.iter().any(Ban::is_in_force) {
        return Ok(failure(StatusCode::BAD_REQUEST, "ALREADY_EXISTS", "there is such a ban already"));
    }
    let is_taken = state.cluster()?.roster().entry(BLOCK_RULES, &ban.name).is_some();
    if is_taken && before.iter().all(|expired| expired.name != ban.name) {
        return Err(Problem::invalid(format!("another block rule has the name {:?}: rename it", ban.name)));
    }
    let reason = new.reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    let detail = Detail::What(format!("block the {}{reason}", ban.name));
    let stored = store_block(&state, &ban.name, &ban.rule()?).await;
    Ok((Extension(detail), stored.map(|_| Json(ban.view()))).into_response())
}

pub async fn remove(
    State(state): State<AdminState>,
    PathOf((kind, who)): PathOf<(Kind, String)>,
) -> Result<StatusCode, Problem> {
    let bans = about(&state, kind, who).await?;
    if bans.is_empty() {
        return Err(Problem::not_found("there is no such ban; see /api/v5/banned"));
    }
    write_all(&state, BLOCK_RULES, bans.into_iter().map(|ban| (ban.name, None)).collect()).await?;
    Ok(StatusCode::NO_CONTENT)
}
