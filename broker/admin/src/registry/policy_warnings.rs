//! Warnings about policies that are valid, but protect less than they seem to.

use axum::http::{HeaderMap, HeaderValue};
use rollcall_access::Policy;

use crate::state::AdminState;

/// The response header with one warning about a saved policy. A response with status 204 cannot have a body.
const WARNING_HEADER: &str = "rollcall-warning";

/// Returns one sentence for each policy that relies on a client id which clients of this node can choose freely.
pub(crate) fn unbound_client_id_warnings(state: &AdminState) -> Vec<String> {
    let Ok(directory) = state.access_directory() else { return Vec::new() };
    let rules = directory.rules();
    let policies = rules.policies_relying_on_client_id();
    policies.into_iter().filter_map(|(subject, policy)| unbound_listener_warning(state, &subject, policy)).collect()
}

/// Returns the headers of the response to saving `policy`.
pub(super) fn policy_warning_headers(state: &AdminState, policy: &Policy) -> HeaderMap {
    let mut warnings: Vec<String> = policy.placeholder_warnings().into_iter().map(str::to_owned).collect();
    if policy.relies_on_client_id() {
        warnings.extend(unbound_listener_warning(state, "this policy", policy));
    }
    let mut headers = HeaderMap::new();
    for value in warnings.iter().filter_map(|warning| HeaderValue::from_str(warning).ok()) {
        headers.append(WARNING_HEADER, value);
    }
    headers
}

/// Names the first listener of `policy` that does not bind client ids, if there is one.
fn unbound_listener_warning(state: &AdminState, subject: &str, policy: &Policy) -> Option<String> {
    let settings = state.access_settings.load();
    let listener = settings.listeners_with_unbound_client_ids().find(|name| policy.applies_on_listener(name))?;
    Some(format!(
        "{subject} relies on the client id, which clients of the listener {listener} can choose freely: use the username \
         (${{Username}}) instead, or bind the id to a proved login (listeners.{listener}.client_id_from_username, or \
         for tokens access.jwt.client_id_claim)"
    ))
}
