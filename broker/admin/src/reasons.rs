//! Explains each disconnect reason and its remedy.
//!
//! The API, the web UI, the command line and `docs/reference/reasons.md` all use this one table.

mod logins;

use axum::Json;
use rollcall_api::events::{DisconnectReasonList, DisconnectReasonView};
use rollcall_core::connection::close::NAMED_AFTER_USER_DETAIL;
use rollcall_proto::reason::DisconnectReason;
use rollcall_state::roster::presence::{NODE_UNREACHABLE_DETAIL, STALE_CONNECTION_DETAIL};

use crate::problem::Problem;

/// A row of the table. [`DisconnectReasonView`] describes the fields.
struct DisconnectReasonExplanation {
    reason: DisconnectReason,
    with_detail: bool,
    detail: Option<&'static str>,
    seen: &'static str,
    cause: &'static str,
    remedy: &'static str,
}

impl DisconnectReasonExplanation {
    fn to_view(&self) -> DisconnectReasonView {
        DisconnectReasonView {
            reason: self.reason.as_str().to_owned(),
            with_detail: self.with_detail,
            detail: self.detail.map(str::to_owned),
            seen: self.seen.to_owned(),
            cause: self.cause.to_owned(),
            remedy: self.remedy.to_owned(),
        }
    }
}

const fn explanation_without_detail(
    reason: DisconnectReason,
    seen: &'static str,
    cause: &'static str,
    remedy: &'static str,
) -> DisconnectReasonExplanation {
    DisconnectReasonExplanation { reason, with_detail: false, detail: None, seen, cause, remedy }
}

const fn takeover_explanation(
    detail: &'static str,
    cause: &'static str,
    remedy: &'static str,
) -> DisconnectReasonExplanation {
    DisconnectReasonExplanation {
        reason: R::TakenOver,
        with_detail: true,
        detail: Some(detail),
        seen: "–",
        cause,
        remedy,
    }
}

use DisconnectReason as R;

const DISCONNECT_REASON_EXPLANATIONS: &[DisconnectReasonExplanation] = &[
    explanation_without_detail(R::Normal, "–", "the client sent DISCONNECT", "nothing"),
    explanation_without_detail(
        R::TakenOver,
        "DISCONNECT 0x8E; closed",
        "a newer connection uses the same client id, on this node or another; or the device of a product has connected again \
         with another client id",
        "if two devices disconnect each other again and again, their `peername`s differ: give each an id of its own",
    ),
    takeover_explanation(
        NODE_UNREACHABLE_DETAIL,
        "the client's node died or was cut off, and the client connected to another one",
        "nothing for the client; see `rollcall ctl nodes`",
    ),
    takeover_explanation(
        STALE_CONNECTION_DETAIL,
        "the connection had fallen silent, and the device replaced it before the keep alive ran out",
        "check the device's power and network",
    ),
    takeover_explanation(
        NAMED_AFTER_USER_DETAIL,
        "the listener replaces each client id with the username, so two clients of one user displace each other",
        "give each client a user of its own, or turn `listeners.NAME.client_id_from_username` off",
    ),
    explanation_without_detail(
        R::Kicked,
        "0x98; closed",
        "an operator disconnected the client",
        "to see who it was, look at Audit on the live page, or run `rollcall ctl audit`",
    ),
    explanation_without_detail(
        R::KeepAliveTimeout,
        "0x8D; closed",
        "nothing came from the client for longer than its keep alive and the grace period",
        "check the network, and whatever closes idle connections on the way; a shorter keep alive keeps such connections \
         open, and `listeners.NAME.keep_alive_grace` sets the grace period",
    ),
    explanation_without_detail(
        R::TcpClosed,
        "–",
        "the connection broke, or the client closed it without DISCONNECT",
        "check the device's power and network, and whether its program crashes",
    ),
    DisconnectReasonExplanation {
        with_detail: true,
        ..explanation_without_detail(
            R::TcpClosed,
            "0x81, 0x82, 0x93, 0x95 …; closed",
            "the client broke a rule of MQTT or of the listener",
            "`detail` says which rule",
        )
    },
    explanation_without_detail(
        R::NotAuthenticated,
        "CONNACK 0x86; 4 or 5. While connected: 0x87; closed",
        "the credentials are wrong or missing, or the user, client or device was changed, disabled or removed",
        "unless the event has a `detail` that says more, compare the username with what is registered: `rollcall ctl users list`, `clients list`, `certs list`",
    ),
    explanation_without_detail(
        R::AuthenticationExpired,
        "CONNACK 0x87; 5. While connected: 0x87; closed",
        "the client's token or certificate has expired",
        "renew it in time; clients of MQTT 5.0 can do so while they are connected",
    ),
    explanation_without_detail(
        R::NotAuthorized,
        "0x87, 0x8A; 5 or closed",
        "no policy allows what the client did, or a block rule applies to it",
        "if a policy has denied it, `detail` names that and the topic; see also `rollcall ctl access check` and `block-rules list`",
    ),
    explanation_without_detail(
        R::TooManyConnections,
        "CONNACK 0x97, 0x9F; 3. While connected: 0x97; closed",
        "a limit was reached: connections of the cluster, the node or a presence group, new connections per second, or sessions of \
         one client; with `session overflow`, messages that wait for the client; or the client published too fast, or its \
         buffers did not fit into the node's memory",
        "see `rollcall ctl limits`, `rollcall ctl presence groups list`, and the keys `connect_rate`, `rate_limit_action`, `inbox.overflow` and \
         `node.max_memory`",
    ),
    DisconnectReasonExplanation {
        with_detail: true,
        ..explanation_without_detail(
            R::TooManyConnections,
            "CONNACK 0x97, 0x9F; 3. While connected: 0x97; closed",
            "a limit was reached, and `detail` names it. If that happens to a publish, an MQTT 3 client is disconnected",
            "raise that limit, or reduce what counts towards it",
        )
    },
    explanation_without_detail(
        R::GoAway,
        "0x9C with another node's address, or 0x8B; closed",
        "the node is about to stop, or has more than its share of the clients",
        "nothing: the client connects to another node",
    ),
    explanation_without_detail(
        R::ServerInternalError,
        "0x80, 0x88; 3 or closed",
        "the client's node died or lost the majority, or the cluster could not decide in time",
        "see `rollcall ctl nodes` and the alerts, each of which has a runbook",
    ),
    DisconnectReasonExplanation {
        with_detail: true,
        ..explanation_without_detail(
            R::ServerInternalError,
            "0x80; closed",
            "the node could not serve the client, and `detail` says what has failed",
            "see `rollcall ctl health` and the node's log",
        )
    },
    explanation_without_detail(
        R::ClientIdTooLong,
        "CONNACK 0x85; 2",
        "the client id is longer than the listener allows",
        "use a shorter client id, or raise `listeners.NAME.client_id_max_length`",
    ),
    explanation_without_detail(
        R::ClientIdInvalid,
        "CONNACK 0x85; 2",
        "the client id has characters that the listener does not allow",
        "use another client id, or change `listeners.NAME.client_id_policy`",
    ),
    explanation_without_detail(
        R::ClientIdRequired,
        "CONNACK 0x85; 2",
        "the client sent no client id, and the listener does not assign one",
        "give the client an id, or change `listeners.NAME.client_id_required`",
    ),
    explanation_without_detail(
        R::BadWillMessage,
        "CONNACK 0x90, 0x99, 0x9A, 0x9B, 0x87; closed, or 5",
        "the will has no valid topic, or the client may not publish it",
        "correct the will",
    ),
    DisconnectReasonExplanation {
        with_detail: true,
        ..explanation_without_detail(
            R::BadWillMessage,
            "CONNACK 0x87; closed, or 5",
            "the client may not publish on the topic of its will, and `detail` names the rule",
            "allow that topic, or change the will",
        )
    },
    explanation_without_detail(
        R::PingWithoutConnect,
        "closed",
        "the first packet was a PINGREQ",
        "the client took an old connection for an open one: update it",
    ),
];

fn all_explanations() -> impl Iterator<Item = &'static DisconnectReasonExplanation> {
    DISCONNECT_REASON_EXPLANATIONS.iter().chain(logins::LOGIN_EXPLANATIONS)
}

/// Parses the query parameter `reason`. An unknown one is a 400 error that lists the valid ones.
pub(crate) fn parse_reason(name: &str) -> Result<DisconnectReason, Problem> {
    DisconnectReason::from_name(name).ok_or_else(|| {
        let names: Vec<_> = DisconnectReason::ALL.iter().map(|reason| reason.as_str()).collect();
        Problem::bad_request(format!("reason={name}: there is no such reason; there are {}", names.join(", ")))
    })
}

/// Lists the disconnect reasons, with the cause and the remedy of each.
#[utoipa::path(
    get, operation_id = "reasons", path = "/api/v1/reasons", tag = "events",
    responses((status = 200, description = "The whole list", body = DisconnectReasonList))
)]
pub(super) async fn list_disconnect_reasons() -> Json<DisconnectReasonList> {
    Json(DisconnectReasonList {
        items: all_explanations().map(DisconnectReasonExplanation::to_view).collect(),
        next: None,
    })
}

#[cfg(test)]
mod tests {
    use std::{fmt::Write as _, fs, path::Path};

    use super::*;

    const REASONS_DOC_HEADER: &str = "# Disconnect reasons

Generated by `UPDATE=1 cargo test`.

Every disconnect and refusal is an [event](../guides/events.md) with one of these reasons, and sometimes a `detail`. An `epoch` of 0 means that the
client was refused. A row that quotes a `detail` applies to all that begin with it.

A node that is out of contact with the cluster cannot log an event when it refuses a client with 0x88 (server unavailable). The metric `rollcall_client_refused_total` still counts that refusal.

| `reason` | Sent to the client (MQTT 5; MQTT 3) | Cause | Remedy |
|---|---|---|---|
";

    const REASONS_DOC_FOOTER: &str = "
To see one client's history:

```sh
rollcall ctl session pump-7
rollcall ctl events --client-id pump-7 --last 100
```
";

    /// Renders `docs/reference/reasons.md`.
    fn render_reasons_markdown() -> String {
        let mut out = String::from(REASONS_DOC_HEADER);
        for DisconnectReasonExplanation { reason, with_detail, detail, seen, cause, remedy } in all_explanations() {
            let any_detail = if *with_detail { " with `detail`" } else { "" };
            let detail = detail.map_or_else(|| any_detail.to_owned(), |detail| format!(" with `{detail}`"));
            writeln!(out, "| `{}`{detail} | {seen} | {cause} | {remedy} |", reason.as_str()).unwrap();
        }
        out + REASONS_DOC_FOOTER
    }

    #[test]
    fn every_reason_has_a_remedy() {
        for reason in DisconnectReason::ALL {
            let of_reason =
                DISCONNECT_REASON_EXPLANATIONS.iter().filter(|remedy| remedy.reason == *reason && !remedy.with_detail);
            assert_eq!(of_reason.count(), 1, "{reason:?}");
        }
    }

    #[test]
    fn reasons_in_docs_are_up_to_date() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/reasons.md");
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, render_reasons_markdown()).unwrap();
        }
        let written = fs::read_to_string(&path).unwrap_or_default();
        assert!(written == render_reasons_markdown(), "docs/reference/reasons.md is stale: run UPDATE=1 cargo test");
    }
}
