//! Tests of policy evaluation.

use rollcall_proto::packet::QoS;

use super::*;
use crate::{ClientAttributes, NO_ATTRIBUTES};

fn compile_policies(policies: &[(&str, &str)]) -> CompiledRules {
    let policies = policies.iter().map(|(name, text)| {
        let policy: Policy = serde_json::from_str(text).expect("failed to parse policy");
        policy.check().expect("invalid policy");
        ((*name).to_owned(), policy)
    });
    CompiledRules::new(policies.collect(), Vec::new(), Vec::new())
}

fn proven_principal<'a>(client_id: &'a str, username: Option<&'a str>) -> Principal<'a> {
    let address = [10, 1, 2, 3].into();
    let attributes = [&NO_ATTRIBUTES; 3];
    Principal {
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
fn first_matching_policy_decides_by_priority_then_name() {
    let rules = compile_policies(&[
        ("z", r#"{"priority":1,"effect":"deny","actions":["pub"],"resources":["a/#"]}"#),
        ("b", r#"{"priority":2,"effect":"deny","actions":["pub","sub"]}"#),
        ("a", r#"{"priority":2,"effect":"allow","actions":["pub"],"resources":["+/${ClientId}"],"qos":[0,1]}"#),
        ("named", r#"{"effect":"allow","actions":["pub"],"username":"root"}"#),
    ]);
    let permissions = rules.admit(proven_principal("c", Some("eve")), true, 0).expect("client should be admitted");
    assert!(permissions.may_publish("x/c", QoS::AtLeastOnce, false));
    for (topic, qos) in [("a/c", QoS::AtMostOnce), ("x/d", QoS::AtMostOnce), ("x/c", QoS::ExactlyOnce)] {
        assert!(!permissions.may_publish(topic, qos, false), "{topic} {qos:?}");
    }
    assert!(rules.admit(proven_principal("c", Some("root")), true, 0).expect("client should be admitted").may_publish(
        "a/c",
        QoS::AtMostOnce,
        true
    ));
}

#[test]
fn client_that_is_denied_anything_needs_a_permission_for_dead_letters() {
    let rules = compile_policies(&[
        ("secret", r#"{"effect":"deny","actions":["sub"],"resources":["secret/#"],"client_id":"limited"}"#),
        ("operator", r#"{"effect":"allow","actions":["sub"],"resources":["$dead-letter/#"],"username":"operator"}"#),
    ]);
    let filter = "$share/audit/$dead-letter/workers/#";
    for (client_id, username, is_allowed) in
        [("free", None, true), ("limited", None, false), ("limited", Some("operator"), true)]
    {
        let principal = proven_principal(client_id, username);
        let permissions = rules.admit(principal, true, 0).expect("client should be admitted");
        assert_eq!(permissions.may_subscribe(filter, QoS::AtLeastOnce), is_allowed, "{client_id} {username:?}");
        let request = AccessRequest::Subscribe { filter, qos: QoS::AtLeastOnce };
        assert_eq!(rules.decide(principal, true, 0, request).is_allowed, is_allowed, "{client_id} {username:?}");
    }
}

#[test]
fn decision_names_the_deciding_rule() {
    let policies = [("own", r#"{"effect":"allow","actions":["pub","sub"],"resources":["home/${ClientId}/#"]}"#)];
    let block = serde_json::from_str(r#"{"client_id":"bad"}"#).expect("invalid block rule");
    let rules = CompiledRules { block_rules: vec![("noisy".to_owned(), block)], ..compile_policies(&policies) };
    let decide = |client_id, allows_by_default, request| {
        let RuleDecision { is_allowed, decided_by, .. } =
            rules.decide(proven_principal(client_id, None), allows_by_default, 0, request);
        (is_allowed, decided_by.replace("access.default, as no policy fits", ""))
    };
    let publish = |topic| AccessRequest::Publish { topic, qos: QoS::AtMostOnce, retain: false };
    let subscribe = |filter| AccessRequest::Subscribe { filter, qos: QoS::AtMostOnce };
    for (client_id, allows_by_default, request, expected) in [
        ("c", true, publish("home/c/x"), (true, "the policy own")),
        ("c", true, subscribe("$share/g/home/c/#"), (true, "the policy own")),
        ("c", true, publish("home/d/x"), (true, "")),
        ("c", false, AccessRequest::Connect, (false, "")),
        ("c", false, publish("home/c/x"), (false, "")),
        ("bad", true, publish("home/bad/x"), (false, "the block rule noisy")),
    ] {
        assert_eq!(
            decide(client_id, allows_by_default, request),
            (expected.0, expected.1.to_owned()),
            "{client_id}: {request:?}"
        );
    }
}

#[test]
fn default_applies_if_no_policy_matches() {
    let rules = compile_policies(&[(
        "a",
        r#"{"effect":"allow","actions":["connect","sub"],"ip":"10.1.0.0/16","resources":["t/#"]}"#,
    )]);
    let permissions =
        rules.admit(proven_principal("c", None), false, 0).expect("client should be admitted by its network");
    assert!(
        permissions.may_subscribe("t/+", QoS::AtMostOnce) && permissions.may_subscribe("$share/g/t", QoS::AtMostOnce)
    );
    assert!(!permissions.may_subscribe("#", QoS::AtMostOnce) && !permissions.may_publish("t", QoS::AtMostOnce, false));
    let elsewhere = Principal { address: [10, 2, 0, 1].into(), ..proven_principal("c", None) };
    assert_eq!(rules.admit(elsewhere, false, 0).err(), Some(Refusal::NotAuthorized.into()));
    assert!(rules.admit(elsewhere, true, 0).is_ok_and(|permissions| permissions.is_unrestricted()));
}

#[test]
fn filter_overlapping_a_denied_resource_is_denied() {
    let rules = compile_policies(&[("a", r#"{"effect":"deny","actions":["sub"],"resources":["secret/#"]}"#)]);
    let permissions = rules.admit(proven_principal("c", None), true, 0).expect("client should be admitted");
    for filter in ["#", "+/x", "secret", "$share/g/secret/a"] {
        assert!(!permissions.may_subscribe(filter, QoS::AtMostOnce), "{filter}");
    }
    assert!(permissions.may_subscribe("open/#", QoS::AtMostOnce));
}

#[test]
fn unproven_username_matches_only_deny_policies() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"allow","actions":["pub"],"username":"root"}"#),
        ("b", r#"{"effect":"allow","actions":["pub"],"resources":["of/${Username}"]}"#),
        ("c", r#"{"effect":"deny","actions":["sub"],"username":"root"}"#),
        ("d", r#"{"effect":"allow","actions":["connect"]}"#),
    ]);
    let proven = rules.admit(proven_principal("c", Some("root")), false, 0).expect("client should be admitted");
    let claimed = Principal { is_proven: false, ..proven_principal("c", Some("root")) };
    let claimed = rules.admit(claimed, true, 0).expect("client should be admitted");
    assert!(proven.may_publish("x", QoS::AtMostOnce, false) && !claimed.may_subscribe("x", QoS::AtMostOnce));
    let unknown = Principal { is_proven: false, ..proven_principal("c", Some("root")) };
    let unknown = rules.admit(unknown, false, 0).expect("client should be admitted");
    assert!(
        !unknown.may_publish("x", QoS::AtMostOnce, false) && !unknown.may_publish("of/root", QoS::AtMostOnce, false)
    );
}

#[test]
fn certificate_and_token_supply_variables_and_token_policies_come_last() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"allow","actions":["pub"],"resources":["site/${Certificate.Subject.O}/${Claim.line}"]}"#),
        ("b", r#"{"effect":"deny","actions":["pub"],"resources":["site/#"]}"#),
    ]);
    let subject = ClientAttributes::from([("Certificate.Subject.O".to_owned(), "plant".to_owned())]);
    let claims = ClientAttributes::from([("Claim.line".to_owned(), "7".to_owned())]);
    let token_policies = r#"[{"effect":"allow","actions":["connect"]},{"effect":"allow","actions":["pub"]}]"#;
    let token_policies: Vec<Policy> = serde_json::from_str(token_policies).expect("invalid policies");
    let known = Principal {
        attributes: [&subject, &claims, &NO_ATTRIBUTES],
        policies: &token_policies,
        ..proven_principal("c", None)
    };
    let permissions = rules.admit(known, false, 0).expect("token policy should admit the client");
    let may = |topic| permissions.may_publish(topic, QoS::AtMostOnce, false);
    assert_eq!(["site/plant/7", "site/plant/8", "else"].map(may), [true, false, true]);
    let unknown = Principal { policies: &token_policies, ..proven_principal("c", None) };
    assert!(!rules.admit(unknown, false, 0).expect("client should be admitted").may_publish(
        "site/plant/7",
        QoS::AtMostOnce,
        false
    ));
}

#[test]
fn deny_policy_with_unresolved_variable_denies_all_values() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"deny","actions":["pub","sub"],"resources":["secret/${ClientId}","${Claim.site}/keys"]}"#),
        (
            "b",
            r#"{"effect":"allow","actions":["connect","pub","sub"],"resources":["home/${ClientId}/#","secret/#","x/#"]}"#,
        ),
    ]);
    for (client_id, topic) in [("a/b", "secret/a/b"), ("a#", "secret/a"), ("+", "secret/x"), ("plain", "plant/keys")] {
        let permissions = rules.admit(proven_principal(client_id, None), true, 0).expect("client should be admitted");
        assert!(!permissions.may_publish(topic, QoS::AtMostOnce, false), "{client_id} and {topic}");
        assert!(!permissions.may_subscribe("secret/#", QoS::AtMostOnce), "{client_id}");
        assert!(permissions.may_publish("x/y", QoS::AtMostOnce, false), "{client_id}");
    }
}

#[test]
fn dollar_in_client_id_grants_no_reserved_topics() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"allow","actions":["connect"]}"#),
        ("b", r#"{"effect":"allow","actions":["pub"],"resources":["home/${ClientId}/#","${ClientId}/x"]}"#),
    ]);
    let permissions = rules.admit(proven_principal("$SYS", None), false, 0).expect("client should be admitted");
    let may = |topic| permissions.may_publish(topic, QoS::AtMostOnce, false);
    assert_eq!(["home/$SYS/x", "$SYS/x"].map(may), [true, false]);
}

#[test]
fn wildcards_in_client_id_grant_nothing() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"allow","actions":["connect"]}"#),
        ("b", r#"{"effect":"allow","actions":["sub"],"resources":["home/${ClientId}/#"]}"#),
    ]);
    for (client_id, filter) in [("+", "home/+/#"), ("#", "home/x"), ("a/b", "home/a/b/c")] {
        let permissions = rules.admit(proven_principal(client_id, None), false, 0).expect("client should be admitted");
        assert!(!permissions.may_subscribe(filter, QoS::AtMostOnce), "{client_id}");
    }
}

#[test]
fn policy_for_a_group_decides_who_joins_and_grants_only_topics_that_it_names() {
    let rules = compile_policies(&[
        ("connect", r#"{"effect":"allow","actions":["connect"]}"#),
        ("admin", r#"{"effect":"allow","actions":["sub"],"username":"admin"}"#),
        ("read", r#"{"effect":"allow","actions":["sub"],"resources":["jobs/#"]}"#),
        ("bill", r#"{"effect":"allow","actions":["sub"],"resources":["$share/billing/bills/#"],"username":"clerk"}"#),
        (
            "join",
            r#"{"priority":1,"effect":"allow","actions":["sub"],"resources":["$share/workers/#"],"username":"worker"}"#,
        ),
        (
            "closed",
            r#"{"priority":2,"effect":"deny","actions":["sub"],"resources":["$share/workers/#","$share/+/jobs/urgent"]}"#,
        ),
        ("rest", r#"{"priority":3,"effect":"deny","actions":["sub"]}"#),
    ]);
    for (username, filter, is_allowed, policy) in [
        ("dashboard", "jobs/#", true, "read"),
        ("dashboard", "$share/own/jobs/a", true, "read"),
        ("dashboard", "$share/own/jobs/+", false, "closed"),
        ("dashboard", "$share/workers/jobs/#", false, "closed"),
        ("worker", "$share/workers/jobs/#", true, "read"),
        ("worker", "$share/workers/payroll/#", false, "rest"),
        ("clerk", "$share/billing/bills/#", true, "bill"),
        ("clerk", "bills/#", false, "rest"),
        ("admin", "$share/workers/jobs/#", true, "admin"),
    ] {
        let request = AccessRequest::Subscribe { filter, qos: QoS::AtMostOnce };
        let decision = rules.decide(proven_principal("c", Some(username)), false, 0, request);
        let expected = (is_allowed, format!("the policy {policy}"));
        assert_eq!((decision.is_allowed, decision.decided_by), expected, "{username} {filter}");
    }
}

#[test]
fn policy_that_can_never_match_is_refused_with_the_reason() {
    let check = |fields: &str| {
        let policy: Policy = serde_json::from_str(&format!(r#"{{"effect":"allow",{fields}}}"#)).unwrap();
        policy.check().unwrap();
        policy.check_effective().map_err(|error| error.to_string())
    };
    for (fields, reason) in [
        (r#""actions":["pub"],"username":"""#, "username can never match: it is empty"),
        (r#""actions":["pub"],"client_id":"""#, "client_id can never match: it is empty"),
        (r#""actions":["pub"],"username":"a","anonymous":true"#, "has proved no username"),
        (r#""actions":["pub"],"resources":["${Username}"],"anonymous":true"#, "has proved no username"),
        (r#""actions":["receive"],"resources":["$share/g/#"]"#, "needs the action sub"),
        (r#""actions":["sub"],"resources":["$share/g"]"#, "$share/GROUP/FILTER"),
        (r#""actions":["pub"],"resources":["a/#"],"match":"exact""#, "topics have none"),
    ] {
        let error = check(fields).unwrap_err();
        assert!(error.contains(reason), "{fields}: {error}");
    }
    assert_eq!(
        check(r#""actions":["pub","sub"],"resources":["$share/#","$share/+/a","$share/${ClientId}/#"]"#),
        Ok(())
    );
}

#[test]
fn policies_that_a_chosen_client_id_defeats_are_listed() {
    let rules = compile_policies(&[
        ("a", r#"{"effect":"allow","actions":["pub"],"resources":["plant/${ClientId}"],"username":"ann"}"#),
        ("b", r#"{"effect":"allow","actions":["pub"],"client_id":"pump-*"}"#),
        ("c", r#"{"effect":"deny","actions":["pub"],"client_id":"pump-1"}"#),
        ("own", r#"{"effect":"allow","actions":["pub"],"resources":["${Username}/${ClientId}"]}"#),
        ("pair", r#"{"effect":"allow","actions":["connect"],"username":"ann","client_id":"pump-1"}"#),
        ("wildcards", r#"{"effect":"deny","actions":["pub"],"client_id":"*+*"}"#),
    ]);
    let listed: Vec<_> = rules.policies_relying_on_client_id().into_iter().map(|(subject, _)| subject).collect();
    assert_eq!(listed, ["the policy a", "the policy b", "the policy c"]);
}
