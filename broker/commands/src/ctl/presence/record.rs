//! `presence show`, which describes one client's presence record in words, and `presence retire`.

use std::net::SocketAddr;

use rollcall_access::{ADDRESS_BLOCKED, BLOCK_RULES_SECTION};
use rollcall_util::percent;
use serde_json::{Value, json};

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::time_arg::TimeArg;
use crate::terminal::{field_label, format_field, format_value, print_json};

impl AdminClient<'_> {
    pub(super) fn show_presence(&self, client_id: &str, at: Option<&TimeArg>) -> Result<(), CtlError> {
        let query = TimeArg::query("at", at).replacen('&', "?", 1);
        let mut record = self.get(&format!("presence/{}{query}", percent::encode(client_id)))?;
        if self.json {
            print_json(&record);
            return Ok(());
        }
        if record["online"] == false && record["detail"].is_null() {
            record["detail"] = self.find_disconnect_detail(&record["clientid"], &record["since"], &record["reason"]);
        }
        let refusal = &record["last_refusal"];
        // Nodes of earlier versions keep no detail with a refusal.
        if refusal.is_object() && refusal["detail"].is_null() {
            let detail = self.find_disconnect_detail(&record["clientid"], &refusal["at"], &refusal["reason"]);
            record["last_refusal"]["detail"] = detail;
        }
        if at.is_none() {
            self.name_address_rule(client_id, &mut record);
            self.name_address_rule(client_id, &mut record["last_refusal"]);
        }
        // The explanations are optional, so that the exit code is that of `--json`.
        let reasons = self.get_or_warn("reasons", "explanations").unwrap_or_default();
        println!("{}", describe_record(&record, &reasons, at.is_some()).join("\n"));
        Ok(())
    }

    /// Adds the rule that blocks an address now to the `detail` of a disconnect or refusal, which does not name it.
    fn name_address_rule(&self, client_id: &str, disconnect: &mut Value) {
        let peer = disconnect["peername"].as_str().and_then(|peername| peername.parse::<SocketAddr>().ok());
        let Some(peer) = peer.filter(|_| disconnect["detail"] == ADDRESS_BLOCKED) else { return };
        let filter = query_suffix(&[("clientid", Some(client_id)), ("ip", Some(&peer.ip().to_string()))]);
        let check = self.get_or_warn(&format!("access/check?action=connect{filter}"), "details").unwrap_or_default();
        if check["rule"]["section"] == BLOCK_RULES_SECTION {
            disconnect["detail"] = format!("{ADDRESS_BLOCKED} by {}", format_value(&check["decided_by"])).into();
        }
    }

    pub(super) fn retire_client(&self, client_id: &str) -> Result<(), CtlError> {
        self.send("DELETE", &format!("presence/{}", percent::encode(client_id)), "application/json")?;
        self.print(&json!({ "clientid": client_id }), |retired| {
            println!("retired {}, and erased its history", format_value(&retired["clientid"]));
        });
        Ok(())
    }

    /// Returns the `detail` of the event of a disconnect or refusal, such as the rule that the client broke. Records
    /// outlive events, so it is null if the event cannot be read.
    fn find_disconnect_detail(&self, client_id: &Value, time: &Value, reason: &Value) -> Value {
        let Some(time) = time.as_u64() else { return Value::Null };
        let filter = query_suffix(&[("clientid", client_id.as_str()), ("reason", reason.as_str())]);
        let path = format!("events?event=client.disconnected&since={time}&until={time}{filter}");
        let page = self.get_or_warn(&path, "details");
        page.map_or(Value::Null, |page| page["items"][0]["detail"].clone())
    }
}

/// Returns the lines that describe a record. `reasons` is the response of `GET /api/v1/reasons`.
fn describe_record(record: &Value, reasons: &Value, is_past: bool) -> Vec<String> {
    let client_id = format_value(&record["clientid"]);
    let verb = if is_past { "was" } else { "is" };
    let since = format_field("since", &record["since"]);
    let mut lines = Vec::new();
    if record["online"] == true {
        lines.push(format!("{client_id} {verb} online, since {since}"));
        if !record["reason"].is_null() {
            let detail = record["detail"].as_str().map(|detail| format!(" ({detail})")).unwrap_or_default();
            lines.push(format!("previous disconnect: {}{detail}", format_value(&record["reason"])));
        }
    } else if record["since"].is_null() {
        lines.push(format!("{client_id} {verb} offline, and no connection of it is on record"));
    } else {
        lines.push(format!("{client_id} {verb} offline, since {since}"));
        lines.push(format!("reason: {}", format_value(&record["reason"])));
        lines.extend(explain_reason(record, reasons));
    }
    if !record["last_seen"].is_null() {
        lines.push(format!("last seen: {}", format_field("time", &record["last_seen"])));
    }
    let refusal = &record["last_refusal"];
    if !refusal.is_null() {
        let time = format_field("time", &refusal["at"]);
        lines.push(format!("last refusal: {}, at {time}", format_value(&refusal["reason"])));
        lines.extend(explain_reason(refusal, reasons));
        lines.extend(field_lines(refusal, &["username", "peername", "node"]).map(|line| format!("  {line}")));
    }
    if record["flapping"] == true {
        lines.push("flapping: it reconnects unusually often".to_owned());
    }
    let conflict = &record["conflict"];
    if !conflict.is_null() {
        let [one, other] = [0, 1].map(|index| format_value(&conflict["addresses"][index]));
        let takeovers = &conflict["takeovers"];
        lines.push(format!("id conflict: two devices, at {one} and {other}, took each other over {takeovers} times"));
        lines.push("  remedy: give each device its own client id".to_owned());
    }
    lines.extend(field_lines(record, &["username", "peername", "node", "groups"]));
    lines
}

/// Returns indented lines with the cause and the remedy of the `reason` of a disconnect or refusal.
fn explain_reason(disconnect: &Value, reasons: &Value) -> Vec<String> {
    let items = reasons["items"].as_array().into_iter().flatten();
    let detail = disconnect["detail"].as_str().unwrap_or_default();
    let has_detail = |item: &&Value| detail.starts_with(item["detail"].as_str().unwrap_or_default());
    let candidates = items.filter(|item| item["reason"] == disconnect["reason"]).filter(has_detail);
    // Some reasons have further explanations, which apply if there is a detail.
    let explanation = candidates.max_by_key(|item| item["with_detail"] == disconnect["detail"].is_string());
    let mut lines: Vec<String> = field_lines(disconnect, &["detail"]).collect();
    if let Some(explanation) = explanation {
        let text = |name: &str| format_value(&explanation[name]).replace('`', "");
        lines.push(format!("cause: {}", text("why")));
        lines.push(format!("remedy: {}", text("remedy")));
    }
    lines.iter().map(|line| format!("  {line}")).collect()
}

/// Returns a line `name: value` for each of the named fields that is not empty.
fn field_lines(object: &Value, names: &[&str]) -> impl Iterator<Item = String> {
    let present = names.iter().filter(|name| ![json!(null), json!(""), json!([])].contains(&object[**name]));
    present.map(|name| format!("{}: {}", field_label(name), format_value(&object[*name])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detail_selects_the_explanation() {
        let reasons = json!({ "items": [
            { "reason": "tcp_closed", "with_detail": false, "why": "it broke", "remedy": "check the network" },
            { "reason": "tcp_closed", "with_detail": true, "why": "a rule was broken", "remedy": "see `detail`" },
        ] });
        let without_detail = explain_reason(&json!({ "reason": "tcp_closed" }), &reasons);
        assert_eq!(without_detail, ["  cause: it broke", "  remedy: check the network"]);
        let with_detail = explain_reason(&json!({ "reason": "tcp_closed", "detail": "QoS 3" }), &reasons);
        assert_eq!(with_detail, ["  detail: QoS 3", "  cause: a rule was broken", "  remedy: see detail"]);
    }

    #[test]
    fn conflict_names_both_addresses_and_client_text_is_escaped() {
        let record = json!({
            "clientid": "pump\u{1b}[2J", "online": true, "since": 1, "username": "a\nb", "flapping": true,
            "conflict": { "addresses": ["10.0.0.1:1", "10.0.0.2:2"], "takeovers": 4 },
            "last_refusal": { "reason": "not_authorized", "at": 1, "username": "\u{7}" },
        });
        let lines = describe_record(&record, &Value::Null, false);
        assert!(lines.iter().any(|line| line.contains("at 10.0.0.1:1 and 10.0.0.2:2")), "{lines:?}");
        assert!(!lines.concat().contains(char::is_control), "{lines:?}");
    }
}
