//! Reports EMQX's MQTT connectors with their sources, and the bridges of earlier versions.
//!
//! They are not imported, because EMQX's rules and templates decide where their messages go.

use super::section::HoconSection;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::Skipped;

/// Reports each MQTT bridge as skipped, with a suggestion for its `[bridges.NAME]` section.
pub fn translate(config: &mut HoconSection, plan: &mut ImportPlan) {
    let sources = config.take_section("sources.mqtt").into_children();
    for (name, connector) in
        ["connectors.mqtt", "bridges.mqtt"].into_iter().flat_map(|key| config.take_section(key).into_children())
    {
        let own = sources.iter().filter(|(_, source)| source.peek("connector") == Some(&name));
        let mut topics: Vec<_> =
            own.filter_map(|(_, source)| bridge_topic(source, "parameters", "parameters", "in")).collect();
        topics.extend(bridge_topic(&connector, "ingress.remote", "ingress.remote", "in"));
        topics.extend(bridge_topic(&connector, "egress.local", "egress.remote", "out"));
        let scheme = if connector.peek("ssl.enable") == Some("true") { "mqtts" } else { "mqtt" };
        let server = connector.peek("server").unwrap_or_default();
        let advice =
            format!("write [bridges.NAME] with url = \"{scheme}://{server}\", and begin with topics = {topics:?}");
        plan.note(Skipped, &connector, format!("rules decide where its messages go: {advice}"));
    }
    sources.iter().for_each(|(_, source)| plan.note(Skipped, source, "with its connector"));
}

/// Formats a subscription as an entry of `bridges.NAME.topics`.
fn bridge_topic(section: &HoconSection, topic_path: &str, qos_path: &str, direction: &str) -> Option<String> {
    let filter = section.peek(&format!("{topic_path}.topic"))?;
    let qos: u8 = section.peek(&format!("{qos_path}.qos")).and_then(|qos| qos.parse().ok()).unwrap_or(1);
    Some(format!("{filter} {direction} {qos}"))
}
