//! Clients and their subscriptions. A client in EMQX is a session here, online or not.

use std::time::Duration;

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, stream};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rollcall_core::system_topics::census::home_of_offline;
use rollcall_core::system_topics::emqx::{address, date, protocol_name};
use rollcall_proto::schema::roster::SubscriptionOptions;
use rollcall_proto::topic::{self, Filter};
use rollcall_state::roster::{Roster, Session, SessionFilter};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::errors::{body_of, failure};
use super::listing::{Page, Parameters, moment, search};
use crate::cluster::nodes::name_of;
use crate::extract::{PathOf, QueryOf};
use crate::problem::Problem;
use crate::sessions::connection::connection;
use crate::state::AdminState;

/// Only a client's own node knows its traffic. It is asked for so many clients of a page, so many at a time, for so long.
const MOST_ASKED: usize = 1_000;
const AT_A_TIME: usize = 32;
const PATIENCE: Duration = Duration::from_secs(2);

type Client<'a> = (&'a str, &'a Session);

/// Those that the parameters `clientid` and `node` ask for, in the same order on all nodes.
fn clients<'a>(roster: &'a Roster, asked: &'a Parameters) -> impl Iterator<Item = Client<'a>> {
    let mut named: Vec<&str> = asked.all("clientid").collect();
    named.sort_unstable();
    named.dedup();
    let step = |after: Option<&str>| roster.list(&SessionFilter::default(), after, usize::MAX);
    let first = named.is_empty().then(|| step(None));
    let all = std::iter::successors(first, move |page| Some(step(Some(page.next.as_deref()?))));
    let named = named.into_iter().filter_map(|client_id| Some((client_id, roster.session(client_id)?)));
    let found = named.chain(all.flat_map(|page| page.items));
    found.filter(|(_, session)| asked.allows("node", |node| node == node_of(roster, session)))
}

fn node_of(roster: &Roster, session: &Session) -> String {
    name_of(roster, session.owner.map_or_else(|| home_of_offline(roster), |owner| owner.node))
}

fn view(roster: &Roster, (client_id, session): Client<'_>) -> Value {
    let (ip_address, port) = address(session.peer.peername());
    let mut client = json!({
        "clientid": client_id,
        "username": session.peer.username(),
        "node": node_of(roster, session),
        "connected": session.owner.is_some(),
        "connected_at": date(session.connected_at),
        "created_at": date(session.connected_at),
        "ip_address": ip_address,
        "port": port,
        "proto_name": protocol_name(session.protocol_level.into()),
        "proto_ver": session.protocol_level,
        "keepalive": session.keep_alive,
        "clean_start": session.clean_start,
        "expiry_interval": session.session_expiry,
        "is_persistent": session.durable,
        "subscriptions_cnt": session.subscriptions.len(),
    });
    if let Some(at) = session.disconnected_at {
        client["disconnected_at"] = date(roster.date_of(at)).into();
    }
    client
}

/// Adds what the roster does not know, as far as it can be found out in time.
async fn complete(state: &AdminState, clients: &mut [Value]) {
    let adding = stream::iter(clients.iter_mut().take(MOST_ASKED)).for_each_concurrent(AT_A_TIME, |client| async {
        add_counters(state, client).await;
    });
    // A list without some counters is better than none.
    let _ = timeout(PATIENCE, adding).await;
}

async fn add_counters(state: &AdminState, client: &mut Value) -> Option<()> {
    let cluster = state.cluster().ok()?;
    let client_id = client["clientid"].as_str()?.to_owned();
    if let Some(replica) = cluster.shards().replica(cluster.shard_of(&client_id))
        && let Some(inbox) = replica.shard().inbox(&client_id)
    {
        client["mqueue_len"] = inbox.len().into();
        client["mqueue_dropped"] = inbox.dropped().into();
    }
    let path = format!("/api/v1/sessions/{}/connection", utf8_percent_encode(&client_id, NON_ALPHANUMERIC));
    let uri = path.parse().ok()?;
    let answer = connection(State(state.clone()), PathOf(client_id), uri).await.ok()?;
    let traffic = body_of(answer).await;
    for (theirs, ours) in [("recv", "received"), ("send", "sent")] {
        let counted = traffic.get(ours)?;
        client[format!("{theirs}_msg")] = counted["messages"].clone();
        client[format!("{theirs}_oct")] = counted["bytes"].clone();
    }
    Some(())
}

fn page(roster: &Roster, asked: &Parameters) -> Result<Page, Problem> {
    let time = |name| asked.read(name, |text| moment(text, 1));
    let from = time("gte_connected_at")?.max(time("gte_created_at")?).unwrap_or(0);
    let to = time("lte_connected_at")?.into_iter().chain(time("lte_created_at")?).min().unwrap_or(u64::MAX);
    let clean_start = asked.parsed::<bool>("clean_start")?;
    let level = asked.parsed::<u8>("proto_ver")?;
    let found = clients(roster, asked).filter(|(client_id, session)| {
        let username = session.peer.username().unwrap_or_default();
        let state = if session.owner.is_some() { "connected" } else { "disconnected" };
        asked.allows("like_clientid", |part| client_id.contains(part))
            && asked.allows("username", |name| name == username)
            && asked.allows("like_username", |part| username.contains(part))
            && asked.allows("ip_address", |ip| ip == address(session.peer.peername()).0)
            && asked.allows("conn_state", |wanted| wanted == state)
            && clean_start.is_none_or(|wanted| wanted == session.clean_start)
            && level.is_none_or(|wanted| wanted == session.protocol_level)
            && (from..=to).contains(&session.connected_at)
    });
    asked.page(found, |client| view(roster, client))
}

pub async fn list(State(state): State<AdminState>, QueryOf(asked): QueryOf<Parameters>) -> Result<Json<Page>, Problem> {
    let mut page = search(&state, move |roster| page(roster, &asked)).await?;
    complete(&state, &mut page.data).await;
    Ok(Json(page))
}

fn unknown() -> Response {
    failure(StatusCode::NOT_FOUND, "CLIENTID_NOT_FOUND", "there is no session with this client id")
}

pub async fn one(State(state): State<AdminState>, PathOf(client_id): PathOf<String>) -> Result<Response, Problem> {
    let found = {
        let roster = state.cluster()?.roster();
        roster.session(&client_id).map(|session| view(&roster, (&client_id, session)))
    };
    let Some(mut client) = found else { return Ok(unknown()) };
    complete(&state, std::slice::from_mut(&mut client)).await;
    Ok(Json(client).into_response())
}

/// As in EMQX, the session ends too.
pub async fn kick(State(state): State<AdminState>, PathOf(client_id): PathOf<String>) -> Result<Response, Problem> {
    let existed = state.cluster()?.kick(&client_id, true).await?;
    Ok(if existed { StatusCode::NO_CONTENT.into_response() } else { unknown() })
}

fn subscription(
    roster: &Roster,
    (client_id, session): Client<'_>,
    filter: &str,
    options: &SubscriptionOptions,
) -> Value {
    json!({
        "clientid": client_id,
        "node": node_of(roster, session),
        "topic": filter,
        "qos": options.qos,
        "nl": u8::from(options.no_local),
        "rap": u8::from(options.retain_as_published),
        "rh": options.retain_handling,
    })
}

pub async fn subscriptions_of(
    State(state): State<AdminState>,
    PathOf(client_id): PathOf<String>,
) -> Result<Response, Problem> {
    let listing = search(&state, move |roster| {
        let Some(session) = roster.session(&client_id) else { return Ok(unknown()) };
        let all = session.subscriptions.iter();
        let all = all.map(|(filter, options)| subscription(roster, (&client_id, session), filter, options));
        Ok(Json(all.collect::<Value>()).into_response())
    });
    listing.await
}

pub async fn subscriptions(
    State(state): State<AdminState>,
    QueryOf(asked): QueryOf<Parameters>,
) -> Result<Json<Page>, Problem> {
    let qos = asked.parsed::<u32>("qos")?;
    let listing = search(&state, move |roster| {
        let all =
            clients(roster, &asked).flat_map(|client| client.1.subscriptions.iter().map(move |one| (client, one)));
        let found = all.filter(|(_, (whole, options))| {
            let Ok(Filter { group, filter }) = Filter::parse(whole) else { return false };
            asked.allows("topic", |wanted| wanted == filter || *wanted == ***whole)
                && asked.allows("share_group", |wanted| Some(wanted) == group)
                && asked.allows("match_topic", |wanted| topic::overlap(wanted, filter))
                && qos.is_none_or(|wanted| wanted == options.qos)
        });
        asked.page(found, |(client, (filter, options))| subscription(roster, client, filter, options))
    });
    listing.await.map(Json)
}
