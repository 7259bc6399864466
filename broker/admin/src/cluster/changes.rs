//! What became of changes that were not yet decided when their callers got an answer.

use axum::{Json, extract::State};
use rollcall_cluster::Decision;
use serde::Serialize;
use utoipa::ToSchema;

use crate::extract::PathOf;
use crate::problem::Problem;
use crate::state::AdminState;

/// What became of a change.
#[derive(Debug, Serialize, ToSchema)]
pub struct ChangeView {
    /// The number of the change.
    change: u32,
    /// `undecided`, `made`, `not_made`, or `unknown`: then check whether the change was made.
    state: &'static str,
    /// What the state means.
    detail: String,
}

/// Tells what became of a change that was answered with 503 and a number.
#[utoipa::path(
    get, path = "/api/v1/changes/{change}", tag = "cluster",
    params(("change" = u32, Path, description = "The number from that answer")),
    responses(
        (status = 200, description = "What this node knows about the change", body = ChangeView),
        (status = 400, description = "The path does not end in a number", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "This node has no change with this number", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn change(State(state): State<AdminState>, PathOf(change): PathOf<u32>) -> Result<Json<ChangeView>, Problem> {
    let none = || {
        let why = "this node knows no such change: ask the node that gave the number. If that node was restarted since, check \
                   whether the change was made";
        Problem::not_found(why)
    };
    let (state, detail) = match state.cluster()?.decision(change).ok_or_else(none)? {
        Decision::Open => ("undecided", "the cluster may still make the change".into()),
        Decision::Made => ("made", "the change was made".into()),
        Decision::NotMade(why) => ("not_made", format!("the change was not made, and will not be: {why}")),
        Decision::Unknown => (
            "unknown",
            "this node was declared down before it learned the outcome: check whether the change was made".into(),
        ),
    };
    Ok(Json(ChangeView { change, state, detail }))
}
