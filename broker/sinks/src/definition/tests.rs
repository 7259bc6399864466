use rollcall_proto::schema::roster::{Connected, event};

use super::*;

fn sink(text: &str) -> Result<Sink, String> {
    let sink: Sink = serde_json::from_str(text).map_err(|error| error.to_string())?;
    sink.check().map(|()| sink)
}

#[test]
fn what_a_sink_cannot_be_is_said_before_it_is_one() {
    for good in [
        r#"{"type":"webhook","url":"https://example.org/a","mode":"batch","secret":"whsec_AAAA"}"#,
        r#"{"type":"topic","topic":"presence/${ClientId}","retain":true}"#,
        r#"{"type":"file","mode":"native"}"#,
        r#"{"type":"pull","secret":"of the back end"}"#,
    ] {
        assert!(sink(good).is_ok(), "{good}");
    }
    for (bad, why) in [
        (r#"{"type":"webhook"}"#, "url"),
        (r#"{"type":"webhook","url":"ftp://a"}"#, "url"),
        (r#"{"type":"webhook","url":"https://ann:secret@example.org/"}"#, "url"),
        (r#"{"type":"topic","topic":"a/#"}"#, "topic"),
        (r#"{"type":"topic","topic":"$events/x"}"#, "topic"),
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
        assert!(sink(bad).is_err_and(|error| error.contains(why)), "{bad}");
    }
}

#[test]
fn secrets_are_shown_to_nobody_and_stay_when_what_was_shown_is_entered_again() {
    let entered =
        r#"{"type":"webhook","url":"https://a/b?code=1","secret":"s","headers":{"authorization":"Bearer 1"}}"#;
    let entered = sink(entered).expect("a sink");
    let shown = serde_json::to_string(&entered.hidden()).expect("JSON");
    assert!(!["code", "\"s\"", "Bearer"].iter().any(|secret| shown.contains(secret)), "{shown}");
    let again: Sink = serde_json::from_str(&shown).expect("a sink");
    assert_eq!(again.with_hidden_of(&entered), entered);
}

#[test]
fn filters_are_about_type_client_and_subject() {
    let body = Some(event::Body::Connected(Connected::default()));
    let event = Event { client_id: "pump-7".into(), username: Some("ann".into()), epoch: 1, body, ..Event::default() };
    let wants = |filter: &str| sink(&format!(r#"{{"type":"file",{filter}}}"#)).expect("a sink").wants(&event);
    assert!(wants(r#""types":["Microsoft.EventGrid.MQTTClientSessionConnected"],"client_id_prefix":"pump-""#));
    assert!(wants(r#""subject_begins_with":"clients/ann/","subject_ends_with":"-7""#));
    for filter in [
        r#""types":["Microsoft.EventGrid.MQTTClientDeleted"]"#,
        r#""client_id_prefix":"fan""#,
        r#""subject_ends_with":"8""#,
    ] {
        assert!(!wants(filter), "{filter}");
    }
}

#[test]
fn a_client_s_id_is_one_level_whatever_is_in_it() {
    assert_eq!(topic_for("presence/${ClientId}/now", "a/b+c#100%"), "presence/a%2Fb%2Bc%23100%25/now");
}
