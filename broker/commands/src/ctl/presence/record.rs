//! `presence show`, which describes one client's presence record in words, and `presence retire`.

use std::net::SocketAddr;

use rollcall_access::{ADDRESS_BLOCKED, BLOCK_RULES_SECTION};
use rollcall_api::access::AccessCheckResult;
use rollcall_api::events::{DisconnectReasonList, DisconnectReasonView};
use rollcall_api::presence::{PresenceConflict, PresenceRecord};
use rollcall_api::projections::{EventPage, EventSummary};
use rollcall_util::percent;
use serde_json::json;

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::time_arg::TimeArg;
use crate::terminal::{format_time, format_value, print_json};

impl AdminClient<'_> {
    pub(super) fn show_presence(&self, client_id: &str, at: Option<&TimeArg>) -> Result<(), CtlError> {
        let query = TimeArg::query("at", at).replacen('&', "?", 1);
        let response = self.get(&format!("presence/{}{query}", percent::encode(client_id)))?;
        if self.json {
            print_json(&response);
            return Ok(());
        }
        let mut record: PresenceRecord = self.parse(&response)?;
        if !record.online
            && record.detail.is_none()
            && let Some(since) = record.since
        {
            record.detail = self.find_disconnect_detail(&record.clientid, since, record.reason.as_deref());
        }
        if at.is_none() {
            self.name_address_rule(client_id, record.peername.as_deref(), &mut record.detail);
            if let Some(refusal) = &mut record.last_refusal {
                self.name_address_rule(client_id, Some(&refusal.peername), &mut refusal.detail);
            }
        }
        // The explanations are optional, so that the exit code is that of `--json`.
        let reasons = self.get_or_warn::<DisconnectReasonList>("reasons", "explanations");
        let reasons = reasons.map(|list| list.items).unwrap_or_default();
        println!("{}", describe_record(&record, &reasons, at.is_some()).join("\n"));
        Ok(())
    }

    /// Adds the rule that blocks an address now to the `detail` of a disconnect or refusal, which does not name it.
    fn name_address_rule(&self, client_id: &str, peername: Option<&str>, detail: &mut Option<String>) {
        let peer = peername.and_then(|peername| peername.parse::<SocketAddr>().ok());
        let Some(peer) = peer.filter(|_| detail.as_deref() == Some(ADDRESS_BLOCKED)) else { return };
        let filter = query_suffix(&[("clientid", Some(client_id)), ("ip", Some(&peer.ip().to_string()))]);
        let path = format!("access/check?action=connect{filter}");
        if let Some(check) = self.get_or_warn::<AccessCheckResult>(&path, "details")
            && check.rule.is_some_and(|rule| rule.section == BLOCK_RULES_SECTION)
        {
            *detail = Some(format!("{ADDRESS_BLOCKED} by {}", format_value(&check.decided_by)));
        }
    }

    pub(super) fn retire_client(&self, client_id: &str) -> Result<(), CtlError> {
        self.send("DELETE", &format!("presence/{}", percent::encode(client_id)), "application/json")?;
        self.print_json_or(&json!({ "clientid": client_id }), || {
            println!("retired {}, and erased its history", format_value(client_id));
        });
        Ok(())
    }

    /// Returns the `detail` of the event of a disconnect or refusal, such as the rule that the client broke. Records
    /// outlive events, so it is `None` if the event cannot be read.
    fn find_disconnect_detail(&self, client_id: &str, time: u64, reason: Option<&str>) -> Option<String> {
        let filter = query_suffix(&[("clientid", Some(client_id)), ("reason", reason)]);
        let path = format!("events?event=client.disconnected&since={time}&until={time}{filter}");
        let page: EventPage<EventSummary> = self.get_or_warn(&path, "details")?;
        page.items.into_iter().next()?.detail
    }
}

/// Returns the lines that describe a record.
fn describe_record(record: &PresenceRecord, reasons: &[DisconnectReasonView], is_past: bool) -> Vec<String> {
    let client_id = format_value(&record.clientid);
    let verb = if is_past { "was" } else { "is" };
    let since = format_value(&record.since.map(format_time));
    let mut lines = Vec::new();
    if record.online {
        lines.push(format!("{client_id} {verb} online, since {since}"));
        if let Some(reason) = &record.reason {
            let detail = record.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
            lines.push(format!("previous disconnect: {}{detail}", format_value(reason)));
        }
    } else if record.since.is_none() {
        lines.push(format!("{client_id} {verb} offline, and no connection of it is on record"));
    } else {
        lines.push(format!("{client_id} {verb} offline, since {since}"));
        lines.push(format!("reason: {}", format_value(&record.reason)));
        lines.extend(explain_reason(record.reason.as_deref(), record.detail.as_deref(), reasons));
    }
    lines.extend(record.last_seen.map(|time| format!("last seen: {}", format_time(time))));
    if let Some(refusal) = &record.last_refusal {
        lines.push(format!("last refusal: {}, at {}", format_value(&refusal.reason), format_time(refusal.at)));
        lines.extend(explain_reason(Some(&refusal.reason), refusal.detail.as_deref(), reasons));
        lines.extend(labeled_line("  username", refusal.username.as_deref()));
        lines.extend(labeled_line("  address", Some(&refusal.peername)));
        lines.extend(labeled_line("  node", refusal.node.as_deref()));
    }
    if record.flapping {
        lines.push("flapping: it reconnects unusually often".to_owned());
    }
    if let Some(PresenceConflict { addresses, takeovers }) = &record.conflict {
        let [one, other] = [0, 1].map(|index| format_value(&addresses.get(index)));
        lines.push(format!("id conflict: two devices, at {one} and {other}, took each other over {takeovers} times"));
        lines.push("  remedy: give each device its own client id".to_owned());
    }
    lines.extend(labeled_line("username", record.username.as_deref()));
    lines.extend(labeled_line("address", record.peername.as_deref()));
    lines.extend(labeled_line("node", record.node.as_deref()));
    lines.extend(labeled_line("groups", Some(&record.groups.join(", "))));
    lines
}

/// Returns indented lines with the cause and the remedy of the `reason` of a disconnect or refusal.
fn explain_reason(reason: Option<&str>, detail: Option<&str>, reasons: &[DisconnectReasonView]) -> Vec<String> {
    let has_detail = |item: &&DisconnectReasonView| {
        detail.unwrap_or_default().starts_with(item.detail.as_deref().unwrap_or_default())
    };
    let candidates = reasons.iter().filter(|item| reason == Some(&item.reason)).filter(has_detail);
    // Some reasons have further explanations, which apply if there is a detail.
    let explanation =
        candidates.max_by_key(|item| (item.with_detail == detail.is_some(), item.detail.as_ref().map(String::len)));
    let mut lines = Vec::from_iter(labeled_line("  detail", detail));
    if let Some(explanation) = explanation {
        lines.push(format!("  cause: {}", format_value(&explanation.cause).replace('`', "")));
        lines.push(format!("  remedy: {}", format_value(&explanation.remedy).replace('`', "")));
    }
    lines
}

/// Returns the line `label: text`, unless the text is missing or empty.
fn labeled_line(label: &str, text: Option<&str>) -> Option<String> {
    text.filter(|text| !text.is_empty()).map(|text| format!("{label}: {}", format_value(text)))
}

#[cfg(test)]
mod tests {
    use rollcall_api::lenient::from_value;

    use super::*;

    #[test]
    fn detail_selects_the_explanation() {
        let reasons = json!({ "items": [
            { "reason": "tcp_closed", "with_detail": false, "why": "it broke", "remedy": "check the network" },
            { "reason": "tcp_closed", "with_detail": true, "why": "a rule was broken", "remedy": "see `detail`" },
        ] });
        let reasons = from_value::<DisconnectReasonList>(&reasons).unwrap().items;
        let without_detail = explain_reason(Some("tcp_closed"), None, &reasons);
        assert_eq!(without_detail, ["  cause: it broke", "  remedy: check the network"]);
        let with_detail = explain_reason(Some("tcp_closed"), Some("QoS 3"), &reasons);
        assert_eq!(with_detail, ["  detail: QoS 3", "  cause: a rule was broken", "  remedy: see detail"]);
    }

    #[test]
    fn conflict_names_both_addresses_and_client_text_is_escaped() {
        let record = json!({
            "clientid": "pump\u{1b}[2J", "online": true, "since": 1, "username": "a\nb", "flapping": true,
            "conflict": { "addresses": ["10.0.0.1:1", "10.0.0.2:2"], "takeovers": 4 },
            "last_refusal": { "reason": "not_authorized", "at": 1, "username": "\u{7}" },
        });
        let lines = describe_record(&from_value(&record).unwrap(), &[], false);
        assert!(lines.iter().any(|line| line.contains("at 10.0.0.1:1 and 10.0.0.2:2")), "{lines:?}");
        assert!(!lines.concat().contains(char::is_control), "{lines:?}");
    }
}
