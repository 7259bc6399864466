use super::*;
use crate::{Attributes, NO_ATTRIBUTES};

fn rules(policies: &[(&str, &str)]) -> Rules {
    let policies = policies.iter().map(|(name, text)| {
        let policy: Policy = serde_json::from_str(text).expect("a policy");
        policy.check().expect("a good one");
        ((*name).to_owned(), policy)
    });
    Rules::new(policies.collect(), Vec::new(), Vec::new())
}

fn who<'a>(client_id: &'a str, username: Option<&'a str>) -> Who<'a> {
    let address = [10, 1, 2, 3].into();
    let attributes = [&NO_ATTRIBUTES; 3];
    Who {
        client_id,
        username,
        is_proven: true,
        is_superuser: false,
        address,
        listener: "tcp",
        attributes,
        client: None,
        policies: &[],
    }
}

#[test]
fn the_first_that_fits_decides_by_priority_and_then_by_name() {
    let rules = rules(&[
        ("z", r#"{"priority":1,"effect":"deny","actions":["pub"],"resources":["a/#"]}"#),
        ("b", r#"{"priority":2,"effect":"deny","actions":["pub","sub"]}"#),
        ("a", r#"{"priority":2,"effect":"allow","actions":["pub"],"resources":["+/${ClientId}"],"qos":[0,1]}"#),
        ("named", r#"{"effect":"allow","actions":["pub"],"username":"root"}"#),
    ]);
    let rights = rules.admit(who("c", Some("eve")), true, 0).expect("it may connect");
    assert!(rights.may_publish("x/c", QoS::AtLeastOnce, false));
    for (topic, qos) in [("a/c", QoS::AtMostOnce), ("x/d", QoS::AtMostOnce), ("x/c", QoS::ExactlyOnce)] {
        assert!(!rights.may_publish(topic, qos, false), "{topic} {qos:?}");
    }
    assert!(rules.admit(who("c", Some("root")), true, 0).expect("too").may_publish("a/c", QoS::AtMostOnce, true));
}

#[test]
fn the_rule_that_decides_is_named() {
    let policies = [("own", r#"{"effect":"allow","actions":["pub","sub"],"resources":["home/${ClientId}/#"]}"#)];
    let block = serde_json::from_str(r#"{"client_id":"bad"}"#).expect("a block rule");
    let rules = Rules { blocks: vec![("noisy".to_owned(), block)], ..rules(&policies) };
    let decide = |client_id, allows, wish| {
        let Decision { is_allowed, by, .. } = rules.decide(who(client_id, None), allows, 0, wish);
        (is_allowed, by.unwrap_or_default())
    };
    let publish = |topic| Wish::Publish { topic, qos: QoS::AtMostOnce, retain: false };
    let subscribe = |filter| Wish::Subscribe { filter, qos: QoS::AtMostOnce };
    for (client_id, allows, wish, expected) in [
        ("c", true, publish("home/c/x"), (true, "the policy own")),
        ("c", true, subscribe("$share/g/home/c/#"), (true, "the policy own")),
        ("c", true, publish("home/d/x"), (true, "")),
        ("c", false, Wish::Connect, (false, "")),
        ("c", false, publish("home/c/x"), (false, "")),
        ("bad", true, publish("home/bad/x"), (false, "the block rule noisy")),
    ] {
        assert_eq!(decide(client_id, allows, wish), (expected.0, expected.1.to_owned()), "{client_id}: {wish:?}");
    }
}

#[test]
fn where_no_policy_fits_the_default_decides() {
    let rules =
        rules(&[("a", r#"{"effect":"allow","actions":["connect","sub"],"ip":"10.1.0.0/16","resources":["t/#"]}"#)]);
    let rights = rules.admit(who("c", None), false, 0).expect("its network may connect");
    assert!(rights.may_subscribe("t/+", QoS::AtMostOnce) && rights.may_subscribe("$share/g/t", QoS::AtMostOnce));
    assert!(!rights.may_subscribe("#", QoS::AtMostOnce) && !rights.may_publish("t", QoS::AtMostOnce, false));
    let elsewhere = Who { address: [10, 2, 0, 1].into(), ..who("c", None) };
    assert_eq!(rules.admit(elsewhere, false, 0).err(), Some(Refusal::NotAuthorized));
    assert!(rules.admit(elsewhere, true, 0).is_ok_and(|rights| rights.are_unlimited()));
}

#[test]
fn a_filter_that_reaches_into_what_is_denied_is_denied() {
    let rules = rules(&[("a", r#"{"effect":"deny","actions":["sub"],"resources":["secret/#"]}"#)]);
    let rights = rules.admit(who("c", None), true, 0).expect("it may connect");
    for filter in ["#", "+/x", "secret", "$share/g/secret/a"] {
        assert!(!rights.may_subscribe(filter, QoS::AtMostOnce), "{filter}");
    }
    assert!(rights.may_subscribe("open/#", QoS::AtMostOnce));
}

#[test]
fn a_name_without_its_password_forbids_and_gives_nothing() {
    let rules = rules(&[
        ("a", r#"{"effect":"allow","actions":["pub"],"username":"root"}"#),
        ("b", r#"{"effect":"allow","actions":["pub"],"resources":["of/${Username}"]}"#),
        ("c", r#"{"effect":"deny","actions":["sub"],"username":"root"}"#),
        ("d", r#"{"effect":"allow","actions":["connect"]}"#),
    ]);
    let proven = rules.admit(who("c", Some("root")), false, 0).expect("it may connect");
    let said = Who { is_proven: false, ..who("c", Some("root")) };
    let said = rules.admit(said, true, 0).expect("it may connect");
    assert!(proven.may_publish("x", QoS::AtMostOnce, false) && !said.may_subscribe("x", QoS::AtMostOnce));
    let unknown = Who { is_proven: false, ..who("c", Some("root")) };
    let unknown = rules.admit(unknown, false, 0).expect("it may connect");
    assert!(
        !unknown.may_publish("x", QoS::AtMostOnce, false) && !unknown.may_publish("of/root", QoS::AtMostOnce, false)
    );
}

#[test]
fn a_certificate_and_a_token_fill_in_variables_and_a_token_s_policies_come_last() {
    let rules = rules(&[
        ("a", r#"{"effect":"allow","actions":["pub"],"resources":["site/${Certificate.Subject.O}/${Claim.line}"]}"#),
        ("b", r#"{"effect":"deny","actions":["pub"],"resources":["site/#"]}"#),
    ]);
    let subject = Attributes::from([("Certificate.Subject.O".to_owned(), "plant".to_owned())]);
    let claims = Attributes::from([("Claim.line".to_owned(), "7".to_owned())]);
    let own = r#"[{"effect":"allow","actions":["connect"]},{"effect":"allow","actions":["pub"]}]"#;
    let own: Vec<Policy> = serde_json::from_str(own).expect("policies");
    let known = Who { attributes: [&subject, &claims, &NO_ATTRIBUTES], policies: &own, ..who("c", None) };
    let rights = rules.admit(known, false, 0).expect("its own say so");
    let may = |topic| rights.may_publish(topic, QoS::AtMostOnce, false);
    assert_eq!(["site/plant/7", "site/plant/8", "else"].map(may), [true, false, true]);
    let unknown = Who { policies: &own, ..who("c", None) };
    assert!(!rules.admit(unknown, false, 0).expect("too").may_publish("site/plant/7", QoS::AtMostOnce, false));
}

#[test]
fn a_rule_that_cannot_be_filled_in_denies() {
    let rules = rules(&[
        ("a", r#"{"effect":"deny","actions":["pub","sub"],"resources":["secret/${ClientId}","${Claim.site}/keys"]}"#),
        (
            "b",
            r#"{"effect":"allow","actions":["connect","pub","sub"],"resources":["home/${ClientId}/#","secret/#","x/#"]}"#,
        ),
    ]);
    for (client_id, topic) in [("a/b", "secret/a/b"), ("a#", "secret/a"), ("+", "secret/x"), ("plain", "plant/keys")] {
        let rights = rules.admit(who(client_id, None), true, 0).expect("it may connect");
        assert!(!rights.may_publish(topic, QoS::AtMostOnce, false), "{client_id} and {topic}");
        assert!(!rights.may_subscribe("secret/#", QoS::AtMostOnce), "{client_id}");
        assert!(rights.may_publish("x/y", QoS::AtMostOnce, false), "{client_id}");
    }
}

#[test]
fn a_dollar_in_a_name_is_a_letter_like_any_other_but_opens_no_reserved_topics() {
    let rules = rules(&[
        ("a", r#"{"effect":"allow","actions":["connect"]}"#),
        ("b", r#"{"effect":"allow","actions":["pub"],"resources":["home/${ClientId}/#","${ClientId}/x"]}"#),
    ]);
    let rights = rules.admit(who("$SYS", None), false, 0).expect("it may connect");
    let may = |topic| rights.may_publish(topic, QoS::AtMostOnce, false);
    assert_eq!(["home/$SYS/x", "$SYS/x"].map(may), [true, false]);
}

#[test]
fn a_name_with_wildcards_in_it_gives_no_more_than_itself() {
    let rules = rules(&[
        ("a", r#"{"effect":"allow","actions":["connect"]}"#),
        ("b", r#"{"effect":"allow","actions":["sub"],"resources":["home/${ClientId}/#"]}"#),
    ]);
    for (client_id, filter) in [("+", "home/+/#"), ("#", "home/x"), ("a/b", "home/a/b/c")] {
        let rights = rules.admit(who(client_id, None), false, 0).expect("it may connect");
        assert!(!rights.may_subscribe(filter, QoS::AtMostOnce), "{client_id}");
    }
}
