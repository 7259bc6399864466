//! Imported rules of EMQX allow what they allowed in that version.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::import::LegacyHost;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wildcard_matches_topics_with_a_dollar_only_up_to_version_5_8_1() {
    let allow_first = r##"{allow, all, all, [\"#\"]}. {deny, all}."##;
    let deny_first = r##"{deny, all, all, [\"#\"]}. {allow, all}."##;
    for (version, rules, expected) in [
        ("5.8.1", allow_first, [true, true]),
        ("5.8.2", allow_first, [true, false]),
        ("5.7.2", deny_first, [false, false]),
        ("5.10.0-rc.1", deny_first, [false, true]),
    ] {
        let cluster = PROFILE.start(1).await;
        let machine = LegacyHost::new();
        let settings = format!(r#"authorization.sources = [{{ type = file, rules = "{rules}" }}]"#);
        machine.export_emqx_version("export", version, &settings);
        machine.run(&format!("rollcall import emqx emqx-export.tar.gz --url {}", cluster.nodes[0].api().base())).await;
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
        for (filter, is_allowed) in ["plant/#", "$ota/#"].into_iter().zip(expected) {
            let reason = client.subscribe(filter, QoS::AtLeastOnce).await;
            assert_eq!(!reason.is_error(), is_allowed, "{version}: {rules}: {filter}");
        }
    }
}
