//! The nodes and their statistics.

use axum::{Json, extract::State};
use rollcall_core::system_topics::census::{Census, Member};
use rollcall_core::system_topics::emqx;
use serde_json::{Value, json};

use super::listing::Parameters;
use crate::extract::{PathOf, QueryOf};
use crate::problem::Problem;
use crate::state::AdminState;

fn view(member: &Member) -> Value {
    let mut node = json!({
        "node": member.name,
        "node_status": if member.is_running { "running" } else { "stopped" },
        "version": member.version,
        "edition": "Opensource",
        "role": "core",
        "connections": member.sessions.all,
        "live_connections": member.sessions.online,
    });
    if let Some(figures) = &member.figures {
        node["uptime"] = figures.uptime.into();
        node["memory_used"] = format!("{:.2}M", figures.memory as f64 / f64::from(1 << 20)).into();
    }
    node
}

fn named<'a>(census: &'a Census, name: &str) -> Result<&'a Member, Problem> {
    let found = census.members.iter().find(|member| member.name == name);
    found.ok_or_else(|| Problem::not_found(format!("there is no node {name:?}; see /api/v5/nodes")))
}

fn counts(census: &Census, of: Option<&Member>) -> Value {
    emqx::stats(census, of).into_iter().collect()
}

pub async fn list(State(state): State<AdminState>) -> Result<Json<Value>, Problem> {
    Ok(Json(Census::take(state.cluster()?).await.members.iter().map(view).collect()))
}

pub async fn one(State(state): State<AdminState>, PathOf(name): PathOf<String>) -> Result<Json<Value>, Problem> {
    named(&Census::take(state.cluster()?).await, &name).map(view).map(Json)
}

pub async fn stats(
    State(state): State<AdminState>,
    QueryOf(asked): QueryOf<Parameters>,
) -> Result<Json<Value>, Problem> {
    let census = Census::take(state.cluster()?).await;
    if asked.parsed("aggregate")? == Some(true) {
        return Ok(Json(counts(&census, None)));
    }
    let each = census.running().map(|member| {
        let mut counts = counts(&census, Some(member));
        counts["node"] = member.name.as_str().into();
        counts
    });
    Ok(Json(each.collect()))
}

pub async fn stats_of(State(state): State<AdminState>, PathOf(name): PathOf<String>) -> Result<Json<Value>, Problem> {
    let census = Census::take(state.cluster()?).await;
    Ok(Json(counts(&census, Some(named(&census, &name)?))))
}
