//! Derives the human-readable description of an audit entry from the request's method and path.

use axum::extract::Query;
use axum::http::Uri;
use rollcall_util::percent;

use crate::sessions::DisconnectClientQuery;

/// For each collection under `/api/v1`, the noun that names one of its entries in an audit description.
const COLLECTION_NOUNS: [(&str, &str); 15] = [
    ("users", "the user"),
    ("policies", "the policy"),
    ("block-rules", "the block rule"),
    ("client-groups", "the group of clients"),
    ("presence-groups", "the presence group"),
    ("shared-groups", "the shared group"),
    ("topic-spaces", "the topic space"),
    ("permission-bindings", "the permission binding"),
    ("clients", "the registered client"),
    ("ca-certificates", "the authority"),
    ("device-certificates", "the device certificate"),
    ("sinks", "the sink"),
    ("products", "the product"),
    ("campaigns", "the campaign"),
    ("nodes", "the node"),
];

/// The method, route and description of requests that do not follow the generic save/remove pattern. `{}` stands for a
/// name in the path.
const ROUTE_DESCRIPTION_TEMPLATES: [(&str, &str, &str); 40] = [
    ("GET", "backup", "take a backup"),
    ("POST", "signin", "sign in with a token"),
    ("DELETE", "signin", "sign out"),
    ("PUT", "limits", "change the limits on connections"),
    ("PUT", "shards", "change the number of shards or replicas"),
    ("POST", "reload", "reload the configuration"),
    ("POST", "reload/all", "reload the configuration of all nodes"),
    ("GET", "document", "export the password hashes"),
    ("POST", "document/apply", "apply a document"),
    ("POST", "upgrade/finalize", "finalize the upgrade"),
    ("POST", "rebalance", "spread the clients evenly over the nodes"),
    ("POST", "publish", "publish a message"),
    ("POST", "import", "import data from another broker"),
    ("POST", "users", "import users"),
    ("POST", "rrpc", "send a request to a device"),
    ("DELETE", "retained", "clear retained messages"),
    ("DELETE", "delayed", "cancel delayed messages"),
    ("DELETE", "delayed/{}", "cancel the delayed message {}"),
    ("DELETE", "sessions/{}", "disconnect {}"),
    ("DELETE", "sessions/{}/messages/{}", "cancel a message for {}: {}"),
    ("PUT", "receipts", "change the topics that have receipts"),
    ("DELETE", "presence/{}", "retire {} and erase its history"),
    ("POST", "sessions", "disconnect, block or forget several clients"),
    ("POST", "ca-certificates", "add an authority"),
    ("POST", "ca-certificates/registration-code", "ask for the registration code for a new authority"),
    ("PUT", "ca-certificates/{}/crl", "import the revocation list of the authority {}"),
    ("POST", "device-certificates", "add a device certificate"),
    ("POST", "sinks/{}/dead-letters/retry", "send the dead letters of the sink {} again"),
    ("POST", "sinks/{}/pause", "pause the sink {}"),
    ("POST", "sinks/{}/resume", "resume the sink {}"),
    ("POST", "sinks/{}/replay", "replay the sink {}"),
    ("POST", "sinks/{}/test", "test the sink {}"),
    ("DELETE", "sinks/{}/dead-letters", "delete the dead letters of the sink {}"),
    ("POST", "shared-groups/{}/dead-letters/retry", "queue the dead letters of the shared group {} again"),
    ("DELETE", "shared-groups/{}/dead-letters", "delete the dead letters of the shared group {}"),
    ("PUT", "products/{}/devices/{}", "save the device {}/{}"),
    ("DELETE", "products/{}/devices/{}", "remove the device {}/{}"),
    ("POST", "products/{}/devices/import", "import devices of the product {}"),
    ("PUT", "products/{}/firmware/{}", "upload firmware of the product {}: {}"),
    ("DELETE", "products/{}/firmware/{}", "remove firmware of the product {}: {}"),
];

/// The method, route and audit description of requests to the EMQX API. `{}` stands for a name in the path, and `*` for
/// a segment that is left out of the description.
const EMQX_ROUTE_DESCRIPTION_TEMPLATES: [(&str, &str, &str); 7] = [
    ("POST", "/api/v5/login", "sign in with an API key"),
    ("DELETE", "/api/v5/clients/{}", "end the session of {}"),
    ("POST", "/api/v5/authentication/*/users", "add a user"),
    ("PUT", "/api/v5/authentication/*/users/{}", "save the user {}"),
    ("DELETE", "/api/v5/authentication/*/users/{}", "remove the user {}"),
    ("POST", "/api/v5/banned", "add a block rule"),
    ("DELETE", "/api/v5/banned/*/{}", "remove the block rules for {}"),
];

/// Describes an HTTP request for the audit trail, such as `remove the user eve`. An unknown route is described by its
/// method and path.
pub fn describe_request(method: &str, uri: &Uri) -> String {
    let path = uri.path();
    // Parse the query as the handler does, so that percent-encoding cannot hide a purge.
    let is_purge =
        method == "DELETE" && Query::<DisconnectClientQuery>::try_from_uri(uri).is_ok_and(|query| query.purge);
    if let Some(name) = path.strip_prefix("/api/v1/sessions/").filter(|name| is_purge && !name.contains('/')) {
        return format!("end the session of {}", percent::decode_lossy(name));
    }
    let relative_path = path.trim_start_matches("/api/v1/");
    let describe_route = |(route_method, route, template): &(&str, &str, &str)| {
        let names = if *route_method == method { capture_route_placeholders(route, relative_path) } else { None };
        names.map(|names| fill_template(template, &names))
    };
    if let Some(description) =
        ROUTE_DESCRIPTION_TEMPLATES.iter().chain(&EMQX_ROUTE_DESCRIPTION_TEMPLATES).find_map(describe_route)
    {
        return description;
    }
    let parts: Vec<&str> = relative_path.split('/').collect();
    let verb = match (method, parts.len()) {
        ("PUT", 2) => Some("save"),
        ("DELETE", 2) => Some("remove"),
        ("POST", 3) => Some(parts[2]),
        _ => None,
    };
    let noun = COLLECTION_NOUNS.iter().find(|(list, _)| *list == parts[0]).map(|(_, noun)| noun);
    match (verb, noun) {
        (Some(verb), Some(noun)) => format!("{verb} {noun} {}", percent::decode_lossy(parts[1])),
        _ => format!("{method} {path}"),
    }
}

/// Matches a request path against a route pattern, and returns the percent-decoded segments at its `{}` placeholders.
/// Returns `None` if it does not match.
fn capture_route_placeholders(route: &str, path: &str) -> Option<Vec<String>> {
    let mut expected = route.split('/');
    let mut actual = path.split('/');
    let mut names = Vec::new();
    loop {
        match (expected.next(), actual.next()) {
            (None, None) => return Some(names),
            (Some("{}"), Some(name)) => names.push(percent::decode_lossy(name)),
            (Some(expected), Some(actual)) if expected == "*" || expected == actual => {}
            _ => return None,
        }
    }
}

/// Replaces each `{}` in `template` with the next name.
fn fill_template(template: &str, names: &[String]) -> String {
    names.iter().fold(template.to_owned(), |text, name| text.replacen("{}", &name.replace("{}", ""), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_get_human_readable_descriptions() {
        for (method, path, expected) in [
            ("PUT", "users/eve%20b", "save the user eve b"),
            ("DELETE", "sessions/pump-7", "disconnect pump-7"),
            ("POST", "nodes/node-1/drain", "drain the node node-1"),
            ("POST", "device-certificates/1b/revoke", "revoke the device certificate 1b"),
            ("POST", "shared-groups/jobs/purge?filter=a", "purge the shared group jobs"),
            ("PUT", "products/a/devices/b", "save the device a/b"),
            ("DELETE", "sessions/a?purge=true", "end the session of a"),
            ("DELETE", "sessions/a?%70urge=%74rue", "end the session of a"),
            ("DELETE", "delayed?filter=secret", "cancel delayed messages"),
            ("PUT", "limits", "change the limits on connections"),
            ("POST", "something/new", "POST /api/v1/something/new"),
        ] {
            assert_eq!(describe_request(method, &format!("/api/v1/{path}").parse().expect("invalid URI")), expected);
        }
    }
}
