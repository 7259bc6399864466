//! What operators do with several clients at once.

use axum::{Extension, Json, extract::State};
use futures_util::future::try_join_all;
use rollcall_access::{BLOCK_RULES, Block};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::audit::Detail;
use crate::extract::BodyOf;
use crate::paging;
use crate::problem::Problem;
use crate::registry::{check_name, encode, write_all};
use crate::state::AdminState;

/// Characters of the name of a block rule.
const LONGEST_NAME: usize = 256;

/// Several clients, and what to do with them.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SeveralClients {
    #[schema(inline)]
    action: ClientAction,
    /// The client ids: 1 to 1000.
    clientids: Vec<String>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ClientAction {
    /// Close the connection. Most clients connect again.
    Disconnect,
    /// Add a block rule `client ID` for exactly this client. If it is connected, it is disconnected within a second.
    Block,
    /// Close the connection and end the session, with its subscriptions and queued messages.
    Forget,
}

/// What was done.
#[derive(Debug, Serialize, ToSchema)]
pub struct Concerned {
    /// How many clients were blocked, or had a session.
    clients: usize,
}

/// Disconnects, blocks or forgets several clients.
#[utoipa::path(
    post, path = "/api/v1/sessions", tag = "sessions", request_body = SeveralClients,
    responses(
        (status = 200, description = "It was done", body = Concerned),
        (status = 400, description = "The body is not JSON, or a client id cannot be part of a rule's name", body = Problem, content_type = "application/problem+json"),
        (status = 413, description = "The body is too large", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body was not sent as application/json", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "The body is not valid, or a client cannot be blocked by its id", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn change(
    State(state): State<AdminState>,
    BodyOf(several): BodyOf<SeveralClients>,
) -> Result<(Extension<Detail>, Json<Concerned>), Problem> {
    let SeveralClients { action, clientids } = several;
    if !(1..=paging::MOST).contains(&clientids.len()) {
        return Err(Problem::invalid(format!("clientids: send 1 to {} of them", paging::MOST)));
    }
    let clients = match action {
        ClientAction::Disconnect => end(&state, &clientids, false).await?,
        ClientAction::Forget => end(&state, &clientids, true).await?,
        ClientAction::Block => {
            let rules = clientids.iter().map(|client_id| rule(client_id)).collect::<Result<_, _>>()?;
            write_all(&state, BLOCK_RULES, rules).await?;
            clientids.len()
        }
    };
    let verb = match action {
        ClientAction::Disconnect => "disconnect",
        ClientAction::Forget => "end the sessions of",
        ClientAction::Block => "block",
    };
    let what = Detail::What(format!("{verb} {} clients: {}", clientids.len(), clientids.join(", ")));
    Ok((Extension(what), Json(Concerned { clients })))
}

async fn end(state: &AdminState, clientids: &[String], purge: bool) -> Result<usize, Problem> {
    let cluster = state.cluster()?;
    let ended = try_join_all(clientids.iter().map(|client_id| cluster.kick(client_id, purge))).await?;
    Ok(ended.into_iter().filter(|existed| *existed).count())
}

/// A block rule, with its name.
fn rule(client_id: &str) -> Result<(String, Option<bytes::Bytes>), Problem> {
    let block = Block::of_client(client_id).ok_or_else(|| {
        let why =
            "its id has * or ? in it, and would stand for others too: enter a block rule for its username or address";
        Problem::invalid(format!("\"{client_id}\" cannot be blocked by itself: {why}"))
    })?;
    let name = format!("client {client_id}");
    check_name(&name, LONGEST_NAME)?;
    Ok((name, encode(&block)?))
}
