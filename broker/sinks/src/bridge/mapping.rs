//! The topic mapping of a bridge.
//!
//! It has the syntax of Mosquitto's `topic` lines: `PATTERN [in|out|both [QOS [LOCAL [REMOTE]]]]`.

use std::collections::BTreeMap;

use rollcall_proto::packet::QoS;
use rollcall_proto::topic::{self, TopicError};

/// Why the `topics` of a bridge are invalid.
#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("a bridge needs topics, such as \"sensors/# out 1\"")]
    Empty,
    #[error("topics: {line:?}: {source}")]
    InvalidLine { line: String, source: MappingLineError },
}

/// Why one line in the `topics` of a bridge is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MappingLineError {
    #[error("write PATTERN, then in, out or both, then the QoS, the local prefix and the remote prefix")]
    Malformed,
    #[error("the QoS is 0, 1 or 2")]
    InvalidQos,
    #[error(transparent)]
    InvalidTopic(#[from] TopicError),
    #[error("to bridge events, let a sink of type topic publish them to another topic")]
    EventTopic,
}

/// The rules that select and rename the topics of a bridge, for both directions.
#[derive(Debug, Default)]
pub struct TopicMapping {
    pub outgoing: DirectionRules,
    pub incoming: DirectionRules,
}

/// The mapping rules for one direction, in the order of their lines.
#[derive(Debug, Default)]
pub struct DirectionRules(Vec<MappingRule>);

#[derive(Debug)]
struct MappingRule {
    /// The filter on the source side, including its prefix.
    filter: String,
    qos: QoS,
    /// The prefix that is replaced by `target_prefix`.
    source_prefix: String,
    target_prefix: String,
}

impl TopicMapping {
    /// Parses the `topics` lines of a bridge.
    ///
    /// # Errors
    /// Fails if there are no lines, or one is invalid.
    pub fn new(lines: &[String]) -> Result<Self, MappingError> {
        if lines.is_empty() {
            return Err(MappingError::Empty);
        }
        let mut mapping = TopicMapping::default();
        for line in lines {
            mapping.add_line(line).map_err(|source| MappingError::InvalidLine { line: line.clone(), source })?;
        }
        Ok(mapping)
    }

    /// Returns whether any local topic is forwarded in both directions.
    pub fn has_two_way_topics(&self) -> bool {
        let is_forwarded_out = |local: &str| self.outgoing.0.iter().any(|rule| topic::overlap(&rule.filter, local));
        self.incoming.0.iter().any(|rule| is_forwarded_out(&rule.target_filter()))
    }

    fn add_line(&mut self, line: &str) -> Result<(), MappingLineError> {
        let words =
            split_words(line).filter(|words| (1..=5).contains(&words.len())).ok_or(MappingLineError::Malformed)?;
        let word = |index: usize, default| words.get(index).copied().unwrap_or(default);
        let pattern = word(0, "");
        let local = word(3, "");
        let remote = word(4, "");
        let qos = word(2, "1").parse().ok().and_then(QoS::from_bits).ok_or(MappingLineError::InvalidQos)?;
        for prefix in [local, remote] {
            topic::validate_name(&format!("{prefix}x"))?;
            topic::validate_filter(&format!("{prefix}{pattern}"))?;
        }
        if topic::is_event_topic(&format!("{local}{pattern}")) {
            return Err(MappingLineError::EventTopic);
        }
        let rule = |source_prefix: &str, target_prefix: &str| MappingRule {
            filter: format!("{source_prefix}{pattern}"),
            qos,
            source_prefix: source_prefix.into(),
            target_prefix: target_prefix.into(),
        };
        let (is_incoming, is_outgoing) = match &*word(1, "out").to_ascii_lowercase() {
            "in" => (true, false),
            "out" => (false, true),
            "both" => (true, true),
            _ => return Err(MappingLineError::Malformed),
        };
        self.incoming.0.extend(is_incoming.then(|| rule(remote, local)));
        self.outgoing.0.extend(is_outgoing.then(|| rule(local, remote)));
        Ok(())
    }
}

/// Splits a line into words. A quoted word may be empty or contain spaces. Returns `None` if a quote is not closed.
pub fn split_words(line: &str) -> Option<Vec<&str>> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word);
        rest = after.trim_start();
    }
    Some(words)
}

impl MappingRule {
    /// Returns the filter as it appears on the target side.
    fn target_filter(&self) -> String {
        format!("{}{}", self.target_prefix, self.filter.strip_prefix(&self.source_prefix).unwrap_or(&self.filter))
    }
}

impl DirectionRules {
    /// Returns whether a rule whose target begins with `prefix` maps to this topic. A leading wildcard does not
    /// count.
    pub fn targets_explicitly(&self, prefix: &str, name: &str) -> bool {
        let mut targets = self.0.iter().map(MappingRule::target_filter);
        targets.any(|filter| filter.starts_with(prefix) && topic::matches(&filter, name))
    }

    /// Returns the filters to subscribe to on the source side, each with its QoS.
    pub fn filters(&self) -> BTreeMap<String, QoS> {
        self.0.iter().rev().map(|rule| (rule.filter.clone(), rule.qos)).collect()
    }

    /// Maps a topic with the first matching rule. Returns the topic on the target side and the maximum QoS.
    pub fn map(&self, name: &str) -> Option<(String, QoS)> {
        let matches = |rule: &&MappingRule| {
            topic::TopicFilter::parse(&rule.filter).is_ok_and(|parsed| topic::matches(parsed.filter, name))
        };
        let rule = self.0.iter().find(matches)?;
        // `a/#` also matches `a`, which lacks the prefix `a/`.
        Some((format!("{}{}", rule.target_prefix, name.strip_prefix(&rule.source_prefix).unwrap_or(name)), rule.qos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_remapped_only_in_the_configured_direction() {
        let lines = ["# both 2 here/ there/", "\"living room/+\" in 0 \"\" far/", "\"\" out 1 old new", "plain/#"];
        let TopicMapping { outgoing, incoming } = TopicMapping::new(&lines.map(String::from)).expect("invalid mapping");
        assert_eq!(outgoing.map("here/a/b"), Some(("there/a/b".into(), QoS::ExactlyOnce)));
        assert_eq!(incoming.map("there/a"), Some(("here/a".into(), QoS::ExactlyOnce)));
        assert_eq!(incoming.map("far/living room/1"), Some(("living room/1".into(), QoS::AtMostOnce)));
        assert_eq!(outgoing.map("old"), Some(("new".into(), QoS::AtLeastOnce)));
        assert_eq!(outgoing.map("plain/1"), Some(("plain/1".into(), QoS::AtLeastOnce)));
        assert_eq!((outgoing.map("living room/1"), incoming.map("plain/1")), (None, None));
        for bad in ["", "a sideways", "a in 3", "a/#/b", "# in 1 +/", "\"a", "a in 1 b c d", "$events/# out"] {
            assert!(TopicMapping::new(&[bad.into()]).is_err(), "{bad}");
        }
    }
}
