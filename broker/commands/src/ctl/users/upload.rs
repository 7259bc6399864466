//! Sends the users of an import to a node.

use std::io::{BufRead as _, BufReader};

use rollcall_api::problem::ProblemBody;
use rollcall_api::users::{NamedUser, UserBatch, UserBatchProgress};
use serde_json::json;

use super::UserLine;
use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;

/// The size of one request, which is one entry of the audit trail. A node with 128 MiB has the memory to parse that.
const MAX_BATCH_USERS: usize = 5_000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The line at which an import has stopped, and why.
type UploadError = (usize, CtlError);

impl AdminClient<'_> {
    /// Calls `on_stored` for each user that is stored.
    pub(super) fn upload_users(&self, mut users: &[UserLine], on_stored: &dyn Fn()) -> Result<(), UploadError> {
        let Some(first) = users.first() else { return Ok(()) };
        // A node that refuses the request does not read its body, so a large one would only end in a closed connection.
        self.send_json("POST", "users", &UserBatch { users: Vec::new() }).map_err(|cause| (first.line, cause))?;
        while !users.is_empty() {
            let (count, body) = encode_batch(users);
            let (batch, rest) = users.split_at(count);
            self.upload_batch(batch, body, on_stored)?;
            users = rest;
        }
        Ok(())
    }

    fn upload_batch(&self, users: &[UserLine], body: String, on_stored: &dyn Fn()) -> Result<(), UploadError> {
        let mut is_stored = vec![false; users.len()];
        let response = self.send_text("users", "application/json", body).map_err(|cause| (users[0].line, cause))?;
        let mut interruption = "the node has not confirmed all users".to_owned();
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let progress = match line {
                // Parsed strictly, because a line without an index must not confirm the first user.
                Ok(line) => serde_json::from_str::<UserBatchProgress>(&line).ok(),
                Err(error) => {
                    interruption = error.to_string();
                    break;
                }
            };
            let Some(UserBatchProgress { index, error }) = progress.filter(|line| line.index < users.len()) else {
                break;
            };
            if let Some(ProblemBody { status, detail, .. }) = error {
                return Err((users[index].line, CtlError::Refused { status, detail }));
            }
            is_stored[index] = true;
            on_stored();
        }
        match users.iter().zip(is_stored).find(|(_, is_stored)| !is_stored) {
            None => Ok(()),
            Some((user, _)) => {
                Err((user.line, CtlError::UnexpectedResponse { url: self.url.clone(), cause: interruption }))
            }
        }
    }
}

/// Returns how many of the first users fit into one request, and its body.
fn encode_batch(users: &[UserLine]) -> (usize, String) {
    let mut items = Vec::new();
    let mut size_bytes = 0;
    for user in users.iter().take(MAX_BATCH_USERS) {
        let item = json!(NamedUser { username: user.name.clone(), user: user.credentials.clone() }).to_string();
        size_bytes += item.len() + 1;
        if size_bytes > MAX_BATCH_BYTES && !items.is_empty() {
            break;
        }
        items.push(item);
    }
    (items.len(), format!(r#"{{"users":[{}]}}"#, items.join(",")))
}
