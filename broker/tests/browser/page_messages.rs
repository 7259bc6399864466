//! Watching and publishing messages on the live page, in a browser.

use std::time::Duration;

use rollcall_testkit::browser::{BrowserScript, assert_within_deadline};
use rollcall_testkit::profile::TestProfile;

use crate::PROFILE;

/// How long a click may take to have its effect while 1,000 messages per second arrive.
const CLICK_DEADLINE: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_streams_and_publishes_messages() {
    let cluster = PROFILE.start_with(2, &["listeners.tcp.delayed_publishing=true"]).await;
    let mqtt_url = format!("mqtt://{}", cluster.nodes[1].mqtt());
    let load = PROFILE.size("bursts", "sustained");
    let script = BrowserScript::start("page_messages.js", &cluster, &[cluster.nodes[0].api().base(), &mqtt_url, load]);
    let report = script.finish(15).await;
    if PROFILE == TestProfile::Timing {
        assert_within_deadline(&report.clicks, CLICK_DEADLINE);
    }
}
