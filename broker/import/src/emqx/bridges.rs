//! EMQX's connections to other MQTT brokers: connectors with their sources, and the bridges of earlier versions. Rules and
//! templates decide where their messages go, so they are only described.

use super::section::Section;
use crate::plan::Plan;
use crate::report::Verdict::LeftOut;

pub fn translate(all: &mut Section, plan: &mut Plan) {
    let sources = all.section("sources.mqtt").children();
    for (name, one) in ["connectors.mqtt", "bridges.mqtt"].into_iter().flat_map(|key| all.section(key).children()) {
        let own = sources.iter().filter(|(_, source)| source.peek("connector") == Some(&name));
        let mut topics: Vec<_> =
            own.filter_map(|(_, source)| topic(source, "parameters", "parameters", "in")).collect();
        topics.extend(topic(&one, "ingress.remote", "ingress.remote", "in"));
        topics.extend(topic(&one, "egress.local", "egress.remote", "out"));
        let scheme = if one.peek("ssl.enable") == Some("true") { "mqtts" } else { "mqtt" };
        let server = one.peek("server").unwrap_or_default();
        let advice =
            format!("write [bridges.NAME] with url = \"{scheme}://{server}\", and begin with topics = {topics:?}");
        plan.note(LeftOut, &one, format!("rules decide where its messages go: {advice}"));
    }
    sources.iter().for_each(|(_, source)| plan.note(LeftOut, source, "with its connector"));
}

/// What is subscribed to, as a line of `bridges.NAME.topics`.
fn topic(section: &Section, with_topic: &str, with_qos: &str, direction: &str) -> Option<String> {
    let filter = section.peek(&format!("{with_topic}.topic"))?;
    let qos: u8 = section.peek(&format!("{with_qos}.qos")).and_then(|qos| qos.parse().ok()).unwrap_or(1);
    Some(format!("{filter} {direction} {qos}"))
}
