//! Tests of the expression language: its variables, functions, errors and limits.

use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::topic::TopicNameBuf;

use super::*;

fn render(source: &str, payload: impl AsRef<[u8]>) -> Result<String, EvaluationError> {
    let user = [("unit", "C"), ("unit", "F")].into_iter().collect();
    let message = Message {
        publisher: ClientIdBuf::from_validated("pump-7"),
        properties: Some(Box::new(PublishProperties { user, ..Default::default() })),
        ..Message::from_server(
            TopicNameBuf::from_validated("plant/7/temperature"),
            payload.as_ref().to_vec(),
            QoS::AtLeastOnce,
        )
    };
    let expression = Expression::compile(source, VariableScope::default()).expect(source);
    let bytes = expression.render(&mut ExpressionInput::new(&message, 1_500))?.into_bytes();
    Ok(bytes.map_or("null".into(), |bytes| String::from_utf8_lossy(&bytes).into()))
}

#[test]
fn expressions_have_the_expected_results() {
    let payload = r#"{"whole": 21, "half": 21.5, "id": 9007199254740993, "ts": 1771280100, "list": [1, 2.5]}"#;
    for (source, expected) in [
        (
            "[topic, levels[1], client_id, username, qos, retain]",
            r#"["plant/7/temperature","7","pump-7",null,1,false]"#,
        ),
        (r#"{"z": time, "a": properties.unit}"#, r#"{"a":"C","z":"1970-01-01T00:00:01.500Z"}"#),
        ("payload.whole > 20.5 && payload.half > 21 && payload.whole == 21.0 && 1.0 in payload.list", "true"),
        ("[payload.whole + 0.5, payload.half - 1, payload.half * 2, payload.half % 2]", "[21.5,20.5,43,1.5]"),
        ("payload.whole * 9 / 5 + 32", "69.8"),
        ("[payload.whole, size(payload), payload.half, payload['ts']]", "[21,5,21.5,1771280100]"),
        ("payload.id + 2", "9007199254740995"),
        ("[round(payload.half), round(2.345, 1), floor(-0.5), ceil(1), abs(-2)]", "[22,2.3,-1,1,2]"),
        ("fromUnixSeconds(payload.ts) + duration('1m')", "2026-02-16T22:16:00Z"),
        ("fromUnixMillis(payload.ts * 1000 + 5) - fromUnixSeconds(payload.ts)", "0.005s"),
        ("hex.encode(base64.decode('AP8=')) + base64.encode('a') + string(hex.decode('62'))", "00ffYQ==b"),
        ("hex.toInt(hex.encode(payload_bytes).substring(0, 2))", "123"),
        ("payload.list.filter(n, n > 1).map(n, n * 2) + [0]", "[5,0]"),
        ("[has(payload.none), payload.?none.orValue(3), payload.?none, payload.?whole]", "[false,3,null,21]"),
        ("client_id.matches('^pump-[0-9]{1,3}$') && type(payload) == map", "true"),
        ("payload.list.exists_one(n, n == 1) && payload.list.all(n, n > 0)", "true"),
    ] {
        assert_eq!(render(source, payload).expect(source), expected, "{source}");
    }
}

#[test]
fn payload_is_json_text_or_bytes() {
    assert_eq!(render("payload.a", "\u{feff}{\"a\": 1}\r\n\0").unwrap(), "1");
    assert_eq!(render("payload == 95.19999694824219", "95.19999694824219").unwrap(), "true");
    assert_eq!(render("payload == 'ON'", "ON").unwrap(), "true");
    assert_eq!(render("hex.encode(payload)", [0xff, 0]).unwrap(), "ff00");
    assert!(matches!(render("payload.a", "ON"), Err(EvaluationError::PayloadNotJson(_))));
    assert!(matches!(render("payload.a", "[".repeat(10_000)), Err(EvaluationError::PayloadNotJson(_))));
}

#[test]
fn impossible_calculations_are_errors() {
    for source in ["1 / 0", "1 % 0", "payload.a + 1", "payload.b", "fromUnixSeconds(1771280100000)", "double('NaN')"] {
        assert!(render(source, r#"{"a": "1"}"#).is_err(), "{source}");
    }
}

#[test]
fn invalid_expression_is_refused_with_its_position() {
    for (source, expected) in [
        ("payload.a >", "line 1, column 12: "),
        ("qos > 0 &&\n 'ä' == paylod.a", "line 2, column 9: unknown variable paylod"),
        ("levels.all(l, l != '') && l == ''", "column 27: unknown variable l"),
        ("type == 'alarm'", "unknown variable type"),
        ("event.reason", "unknown variable event"),
        ("round()", "no function round takes"),
        ("payload.a.round()", "no method round takes"),
        ("topic.startsWith('a', 'b')", "no method startsWith takes"),
        ("payload.?a.optMap(a, a + 1)", "not supported"),
        ("payload.optFlatMap(a, a.?b)", "not supported"),
        ("rond(1.5)", "unknown function rond"),
        ("topic.indexOf(topic)", "unknown function indexOf"),
        ("item", "unknown variable item"),
        ("payload.or >= 1 AND topic == 'or'", "column 17: write `&&` instead of `AND`"),
        ("'not' = topic", "column 7: write `==`"),
        ("topic.matches('(')", "column 15"),
        ("", "line 1"),
    ] {
        let error = Expression::compile(source, VariableScope::default()).expect_err(source).to_string();
        assert!(error.contains(expected), "{source}: {error}");
    }
}

#[test]
fn nesting_is_refused_before_it_exhausts_the_stack() {
    for (open, close) in [
        ("(", ")"),
        ("[", "]"),
        ("{1:", "}"),
        ("abs(", ")"),
        ("", "+1"),
        ("", ".a"),
        ("levels.map(l,", ")"),
        ("retain?1:", ""),
    ] {
        let nested = |depth| format!("{}qos{}", open.repeat(depth), close.repeat(depth));
        let compiles = |depth: &usize| Expression::compile(&nested(*depth), VariableScope::default()).is_ok();
        assert!(!compiles(&(4_000 / (open.len() + close.len()))), "{open}{close}");
        let deepest = (1..).take_while(compiles).last().expect("nothing compiles");
        assert!(deepest >= 7, "{open}{close}: {deepest}");
        drop(render(&nested(deepest), ""));
    }
}

#[test]
fn work_and_sizes_are_limited() {
    let numbers = serde_json::json!((0..2_000).collect::<Vec<_>>()).to_string();
    assert_eq!(render("payload.exists(n, n > 1998)", &numbers).unwrap(), "true");
    let object = format!(r#"{{"a": {numbers}}}"#);
    assert_eq!(render("payload.a.exists(n, n > payload.?max.orValue(1998))", &object).unwrap(), "true");
    assert_eq!(render("payload.a.all(n, n < size(payload.a))", &object).unwrap(), "true");
    let doubling = format!("[payload]{}", ".map(p, p + p)".repeat(12));
    for source in [
        "payload.exists(a, payload.exists(b, false)) || true",
        "payload.map(n, payload)",
        "payload.exists(n, -1 in payload)",
        "string(payload_bytes).matches('.{200}x')",
        "string(payload_bytes).replace('', string(payload_bytes))",
        "string(payload_bytes).split(',').join(string(payload_bytes))",
        &doubling,
    ] {
        assert!(matches!(render(source, &numbers), Err(EvaluationError::TooMuchWork)), "{source}");
    }
    let long = "x".repeat(MAX_VALUE_BYTES);
    assert_eq!(render("payload", &long).unwrap(), long);
    assert!(matches!(render("payload + 'x'", &long), Err(EvaluationError::ResultTooLarge)));
    assert!(matches!(render("payload", long.repeat(2)), Err(EvaluationError::PayloadTooLarge)));
    assert_eq!(render("qos", long.repeat(2)).unwrap(), "1");
}

#[test]
fn large_integers_and_durations_are_exact_or_an_error() {
    let payload = r#"{"serial": 18446744073709551557, "sim": {"ids": [89000000000000012345, 1e20]}}"#;
    for (source, expected) in [
        ("payload.sim.ids[0]", Some("89000000000000012345")),
        ("payload.sim.ids[1] > 1", Some("true")),
        ("payload.sim.ids[0] % 10", None),
        ("[payload.serial % 10, payload.serial - 1]", Some("[7,18446744073709551556]")),
        ("[abs(payload.serial), round(payload.serial, 1), floor(payload.serial)].map(n, n % 10)", Some("[7,7,7]")),
        ("payload.serial * 3 % 10", None),
        ("floor(payload.serial / 10)", None),
        ("hex.toInt('ffffffffffffffc5')", Some("18446744073709551557")),
        ("duration('1h 30m')", Some("5400s")),
        ("duration('2months')", None),
        ("duration('1h30')", None),
        ("duration('1 5m')", None),
    ] {
        assert_eq!(render(source, payload).ok().as_deref(), expected, "{source}");
    }
}

#[test]
fn lists_maps_and_bytes_have_their_functions() {
    let payload = r#"{"v": [3, 1.5, 2], "s": "{\"a\": [1]}"}"#;
    for (source, expected) in [
        ("[min(payload.v), payload.v.max(), sum(payload.v), [1, 2].sum(), max(1, 7, 2)]", "[1.5,3,6.5,3,7]"),
        ("[math.least(4, 2), math.bitAnd(6, 3), math.round(2)]", "[2,2,2]"),
        ("levels.slice(1, size(levels)).join('/').replace('/', '.')", "7.temperature"),
        ("json.decode(payload.s).merge({'b': 2})", r#"{"a":[1],"b":2}"#),
        ("payload.merge({'s': 0, 'b': 1, 'c': 2}).map(key, key).join()", "bcsv"),
        ("[hex.decode('fffe01').readIntBE(0, 2), hex.decode('fffe01').readUIntLE(1, 2)]", "[-2,510]"),
        ("[hex.decode('41aa6666').readFloatBE(0, 4), hex.decode('000000000000f83f').readFloatLE(0, 8)]", "[21.3,1.5]"),
    ] {
        assert_eq!(render(source, payload).expect(source), expected, "{source}");
    }
    for source in
        ["b'ab'.readIntBE(1, 2)", "b'ab'.readIntLE(-1, 1)", "b'ab'.readFloatBE(0, 2)", "sum(levels)", "min([])"]
    {
        assert!(render(source, payload).is_err(), "{source}");
    }
}

#[test]
fn conditions_share_the_parsing_of_a_payload() {
    let payload = serde_json::json!({ "samples": vec![0; 20_000] }).to_string();
    let message = Message::from_server(TopicNameBuf::from_validated("plant"), payload, QoS::AtMostOnce);
    let mut input = ExpressionInput::new(&message, 0);
    for number in 0..100 {
        for source in [format!("has(payload.field{number})"), format!("size(payload.samples) < {number}")] {
            assert!(!Expression::compile(&source, VariableScope::default()).unwrap().matches(&mut input).unwrap());
        }
    }
    assert!((20_000..30_000).contains(&input.steps()), "{}", input.steps());
}
