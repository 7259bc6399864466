//! Tests of the validation, redaction and filters of sink definitions.

use rollcall_schema::roster::{ConnectedEvent, lifecycle_event};

use super::*;

fn parse_and_check(text: &str) -> Result<Sink, Box<dyn std::error::Error>> {
    Ok(Sink::parse(&serde_json::from_str(text)?)?)
}

#[test]
fn invalid_definitions_are_rejected_with_the_field_name() {
    for good in [
        r#"{"type":"webhook","url":"https://example.org/a","mode":"batch","secret":"whsec_AAAA"}"#,
        r#"{"type":"topic","topic":"presence/${ClientId}","retain":true}"#,
        r#"{"type":"file","mode":"native"}"#,
        r#"{"type":"pull","secret":"of the back end"}"#,
    ] {
        assert!(parse_and_check(good).is_ok(), "{good}");
    }
    for (bad, expected) in [
        (r#"{"type":"webhook"}"#, "url"),
        (r#"{"type":"webhook","url":"ftp://a"}"#, "url"),
        (r#"{"type":"webhook","url":"https://ann:secret@example.org/"}"#, "url"),
        (r#"{"type":"topic","topic":"a/#"}"#, "topic"),
        (r#"{"type":"topic","topic":"$events/x"}"#, "topic"),
        (r#"{"type":"topic","topic":"$SYS/${Topic}","messages":["a"]}"#, "only the cluster"),
        (r#"{"type":"pull","secret":"k","condition":"true"}"#, "condition"),
        (r#"{"type":"topic","topic":"a","messages":["$SYS/broker/uptime"]}"#, "statistics"),
        (r#"{"type":"file","mode":"batch"}"#, "batch"),
        (r#"{"type":"kafka","url":"kafka://a","topic":"t","table":"t"}"#, "table"),
        (r#"{"type":"bridge","url":"mqtt://a","messages":["a"]}"#, "messages"),
        (r#"{"type":"file","keep":5}"#, "keep"),
        (r#"{"type":"file","mode":"raw"}"#, "mode"),
        (r#"{"type":"pull"}"#, "access key"),
        (r#"{"type":"pull","secret":"…"}"#, "access key"),
        (r#"{"type":"pull","secret":"k","url":"https://example.org"}"#, "no url"),
        (r#"{"type":"pull","secret":"k","mode":"batch"}"#, "structured"),
        (r#"{"type":"file","secret":"a"}"#, "secret"),
        (r#"{"type":"file","mode":"eventgrid"}"#, "eventgrid"),
        (r#"{"type":"webhook","url":"http://a","origin":"a b"}"#, "origin"),
        (r#"{"type":"webhook","url":"http://a","types":["connected"]}"#, "types"),
        (r#"{"type":"webhook","url":"http://a","headers":{"Ce-Id":"1"}}"#, "headers"),
        (r#"{"type":"webhook","url":"http://a","colour":"red"}"#, "colour"),
        (r##"{"type":"webhook","url":"http://a","messages":["$events/#"]}"##, "messages"),
        (r##"{"type":"webhook","url":"http://a","messages":["#"],"enrichments":{"id":"1"}}"##, "enrichments"),
    ] {
        assert!(parse_and_check(bad).is_err_and(|error| error.to_string().contains(expected)), "{bad}");
    }
}

#[test]
fn secrets_are_redacted_and_restored_on_resubmission() {
    let original =
        r#"{"type":"webhook","url":"https://a/b?code=1","secret":"s","headers":{"authorization":"Bearer 1"}}"#;
    let original: SinkDefinition = serde_json::from_str(original).expect("invalid sink definition");
    Sink::parse(&original).expect("invalid sink definition");
    let redacted = serde_json::to_string(&original.redacted()).expect("JSON conversion failed");
    assert!(!["code", "\"s\"", "Bearer"].iter().any(|secret| redacted.contains(secret)), "{redacted}");
    let again: SinkDefinition = serde_json::from_str(&redacted).expect("invalid sink definition");
    assert_eq!(again.with_secrets_from(original.clone()), original);
}

#[test]
fn filters_match_on_type_client_id_and_subject() {
    let body = Some(lifecycle_event::Body::Connected(ConnectedEvent::default()));
    let event = LifecycleEvent {
        client_id: "pump-7".into(),
        username: Some("ann".into()),
        epoch: 1,
        body,
        ..LifecycleEvent::default()
    };
    let matches_filter = |filter: &str| {
        parse_and_check(&format!(r#"{{"type":"file",{filter}}}"#))
            .expect("invalid sink definition")
            .event_filter
            .matches(&event)
    };
    assert!(matches_filter(r#""types":["Microsoft.EventGrid.MQTTClientSessionConnected"],"client_id_prefix":"pump-""#));
    assert!(matches_filter(r#""subject_begins_with":"clients/ann/","subject_ends_with":"-7""#));
    for filter in [
        r#""types":["Microsoft.EventGrid.MQTTClientDeleted"]"#,
        r#""client_id_prefix":"fan""#,
        r#""subject_ends_with":"8""#,
    ] {
        assert!(!matches_filter(filter), "{filter}");
    }
}

#[test]
fn every_part_of_a_rule_makes_a_sink_a_rule() {
    let has_rule = |json: &str| parse_and_check(json).expect("invalid sink definition").has_rule();
    for rule in [
        r#"{"type":"file","condition":"true"}"#,
        r#"{"type":"file","transform":"1"}"#,
        r#"{"type":"topic","topic":"b","messages":["a"]}"#,
        r#"{"type":"topic","topic":"${{ event.node }}"}"#,
        r#"{"type":"postgres","messages":["a"],"columns":{"sender":"${Username}"}}"#,
    ] {
        assert!(has_rule(rule), "{rule}");
    }
    assert!(!has_rule(r#"{"type":"topic","topic":"${ClientId}/${Username}"}"#));
}

#[test]
fn stored_sink_keeps_fields_that_its_type_lacks() {
    let stored =
        r#"{"sink":{"type":"file","mode":"native","secret":"s","validation":"required","enabled":true},"revision":1}"#;
    let entry: crate::SinkEntry = serde_json::from_str(stored).expect("failed to parse entry");
    assert!(Sink::parse(entry.definition()).is_err());
    assert!(entry.has_worker() && entry.sink().kind() == SinkKind::File);
    assert_eq!(serde_json::to_string(&entry).expect("JSON conversion failed"), stored);
}
