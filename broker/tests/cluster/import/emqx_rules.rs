//! Imported rules of EMQX allow what they allowed in that version.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::import::LegacyHost;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_for_any_topic_allows_no_more_than_in_its_version() {
    let allow_first = r##"{allow, all, all, [\"#\"]}. {deny, all}."##;
    let deny_first = r##"{deny, all, all, [\"#\"]}. {allow, all}."##;
    for (version, rules, expected) in [
        ("5.8.1", allow_first, [true, true]),
        ("5.8.2", allow_first, [true, false]),
        ("5.7.2", deny_first, [false, false]),
        ("5.10.1-rc.1", deny_first, [false, true]),
        ("5.8.8", "{allow, all}.", [true, false]),
        ("5.8.9", "{allow, all}.", [true, true]),
        ("5.9.1", "{allow, all, all, all}.", [true, false]),
    ] {
        let cluster = PROFILE.start(1).await;
        let machine = LegacyHost::new();
        let settings =
            format!(r#"authorization {{ no_match = deny, sources = [{{ type = file, rules = "{rules}" }}] }}"#);
        machine.export_emqx_version("export", version, &settings);
        machine.run(&format!("rollcall import emqx emqx-export.tar.gz --url {}", cluster.nodes[0].api().base())).await;
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
        for (filter, is_allowed) in ["plant/#", "$ota/#"].into_iter().zip(expected) {
            let reason = client.subscribe(filter, QoS::AtLeastOnce).await;
            assert_eq!(!reason.is_error(), is_allowed, "{version}: {rules}: {filter}");
        }
    }
}
