//! Validation and matching of topic names and topic filters [MQTT 5.0 §4.7, §4.8.2].

use bytestring::ByteString;

use crate::name::{borrowed_name, owned_name};
use crate::tenant;

/// The maximum length in bytes of a topic name or filter, which has a two-byte length on the wire.
pub const MAX_TOPIC_LEN: usize = 65_535;

/// The prefix of a shared subscription's filter.
pub const SHARE_PREFIX: &str = "$share/";

/// On a listener with `queue_subscriptions`, a filter with this prefix is a shared subscription of the group `$queue`.
pub const QUEUE_PREFIX: &str = "$queue/";

/// The prefix of the topics on which the server publishes what a shared subscription could not deliver.
pub const DEAD_LETTER_PREFIX: &str = "$dead-letter/";

/// The prefix of the topics on which the server publishes what became of a message.
pub const RECEIPT_PREFIX: &str = "$receipts/";

/// The topics under which the server publishes lifecycle events: Rollcall's own, and the device status topic of Alibaba
/// Cloud's IoT platform.
pub const EVENT_TOPIC_ROOTS: [&str; 2] = ["$events", "/as/mqtt/status"];

/// Returns whether a topic is one of [`EVENT_TOPIC_ROOTS`] or below one.
pub fn is_event_topic(topic: &str) -> bool {
    let is_below = |events| topic.strip_prefix(events).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    EVENT_TOPIC_ROOTS.into_iter().any(is_below)
}

/// Returns whether a filter matches only lifecycle events. Subscribers read those from the event log, so such filters
/// get no route.
pub fn is_events_filter(filter: &str) -> bool {
    EVENT_TOPIC_ROOTS.iter().any(|root| filter.strip_prefix(root).is_some_and(|rest| rest.starts_with('/')))
}

/// Returns whether a topic or filter is for dead letters or receipts, which reveal the messages of another topic.
pub fn is_derived(topic: &str) -> bool {
    topic.starts_with(DEAD_LETTER_PREFIX) || topic.starts_with(RECEIPT_PREFIX)
}

/// Returns the topic of the message that a dead letter or a receipt on this topic is about.
pub fn original_of_derived(topic: &str) -> Option<&str> {
    topic.strip_prefix(RECEIPT_PREFIX).or_else(|| Some(topic.strip_prefix(DEAD_LETTER_PREFIX)?.split_once('/')?.1))
}

/// The kinds of topics that have a meaning to the server. Each includes its root, such as `$SYS` itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecialTopic {
    /// See [`EVENT_TOPIC_ROOTS`].
    Event,
    /// Below `$SYS`, except for [`Self::BridgeState`].
    System,
    /// Where Mosquitto bridges publish their connection state, also as a will.
    BridgeState,
    Receipt,
    DeadLetter,
    /// Looks like the filter of a shared subscription. The server publishes nothing there.
    Share,
}

impl SpecialTopic {
    /// Returns the kind of a topic, or `None` for an ordinary one.
    pub fn of(topic: &str) -> Option<Self> {
        // Every PUBLISH comes here, and the first byte settles nearly all of them.
        if !matches!(topic.as_bytes(), [b'$' | b'/', ..]) {
            return None;
        }
        let has_root = |prefix: &str| topic.starts_with(prefix) || prefix.strip_suffix('/') == Some(topic);
        if is_event_topic(topic) {
            Some(Self::Event)
        } else if has_root("$SYS/") {
            Some(if matches("$SYS/broker/connection/+/state", topic) { Self::BridgeState } else { Self::System })
        } else if has_root(RECEIPT_PREFIX) {
            Some(Self::Receipt)
        } else if has_root(DEAD_LETTER_PREFIX) {
            Some(Self::DeadLetter)
        } else {
            has_root(SHARE_PREFIX).then_some(Self::Share)
        }
    }
}

/// Returns whether only the server may publish on a topic.
pub fn is_reserved(topic: &str) -> bool {
    match SpecialTopic::of(topic) {
        Some(SpecialTopic::Event | SpecialTopic::System | SpecialTopic::Receipt | SpecialTopic::DeadLetter) => true,
        Some(SpecialTopic::BridgeState | SpecialTopic::Share) | None => false,
    }
}

/// Returns whether a topic is one of the server's events or `$SYS` topics.
pub fn is_event_or_system(topic: &str) -> bool {
    matches!(SpecialTopic::of(topic), Some(SpecialTopic::Event | SpecialTopic::System))
}

/// Returns whether this is a control character or a noncharacter. A receiver may close its connection on those
/// [MQTT 5.0 §1.5.4], and libmosquitto does.
pub fn is_disallowed_character(character: char) -> bool {
    character.is_control() || ('\u{fdd0}'..='\u{fdef}').contains(&character) || u32::from(character) & 0xfffe == 0xfffe
}

/// Why a string is not a valid topic name or topic filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// The topic is empty [MQTT-4.7.3-1].
    #[error("a topic has at least one character")]
    Empty,
    /// The topic is longer than [`MAX_TOPIC_LEN`] [MQTT-4.7.3-3].
    #[error("a topic has at most {MAX_TOPIC_LEN} bytes")]
    TooLong,
    /// The topic contains U+0000 [MQTT-4.7.3-2].
    #[error("a topic cannot contain U+0000")]
    Nul,
    /// A topic name contains a wildcard [MQTT-3.3.2-2].
    #[error("a topic that is published to cannot contain + or #")]
    WildcardInName,
    /// `#` is not alone in the last level [MQTT-4.7.1-1].
    #[error("# stands alone in the last level of a filter")]
    MisplacedHash,
    /// `+` is not alone in its level [MQTT-4.7.1-2].
    #[error("+ stands alone in its level of a filter")]
    MisplacedPlus,
    /// The group or filter of a shared subscription is missing or invalid [MQTT-4.8.2-1], [MQTT-4.8.2-2].
    #[error("a shared subscription is $share/GROUP/FILTER, the group without wildcards and neither part empty")]
    MalformedShare,
}

borrowed_name! {
    /// The topic of a message: not empty, and without wildcards [MQTT 5.0 §4.7.3].
    ///
    /// The topic in a PUBLISH packet is a plain string, because an alias may stand for it.
    TopicName
}

owned_name! {
    /// A [`TopicName`] that can share the buffer of a packet or a log entry.
    TopicNameBuf(ByteString): TopicName
}

impl TopicNameBuf {
    /// Wraps one of the server's own topics, without allocating.
    pub const fn from_static(text: &'static str) -> Self {
        TopicNameBuf(ByteString::from_static(text))
    }

    /// Checks a topic that comes from outside the cluster.
    ///
    /// # Errors
    /// The same as [`validate_name`].
    pub fn parse(text: impl Into<ByteString>) -> Result<Self, TopicError> {
        let text = text.into();
        validate_name(&text)?;
        Ok(TopicNameBuf(text))
    }
}

/// A valid topic filter, split into its share group and the filter itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TopicFilter<'a> {
    /// The share name of a shared subscription.
    pub group: Option<&'a str>,
    /// The filter without the `$share/GROUP/` prefix.
    pub filter: &'a str,
}

impl<'a> TopicFilter<'a> {
    /// Returns whether the filter contains `+` or `#`.
    pub fn has_wildcard(&self) -> bool {
        self.filter.contains(['+', '#'])
    }

    /// Parses and validates a filter as it appears in a SUBSCRIBE.
    ///
    /// # Errors
    /// Returns an error if the filter is invalid, which makes its packet malformed.
    pub fn parse(filter: &'a str) -> Result<Self, TopicError> {
        check_length(filter)?;
        let Some(shared) = filter.strip_prefix(SHARE_PREFIX) else {
            validate_levels(filter)?;
            return Ok(TopicFilter { group: None, filter });
        };
        let (group, rest) = shared.split_once('/').ok_or(TopicError::MalformedShare)?;
        if group.is_empty() || group.contains(['+', '#']) || rest.is_empty() {
            return Err(TopicError::MalformedShare);
        }
        if group.contains('\0') {
            return Err(TopicError::Nul);
        }
        validate_levels(rest)?;
        Ok(TopicFilter { group: Some(group), filter: rest })
    }
}

impl std::fmt::Display for TopicFilter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.group {
            Some(group) => write!(f, "{SHARE_PREFIX}{group}/{}", self.filter),
            None => f.write_str(self.filter),
        }
    }
}

/// Checks that `name` is a valid topic name for a PUBLISH.
///
/// # Errors
/// Returns an error if it is empty or too long, or contains a wildcard or U+0000.
pub fn validate_name(name: &str) -> Result<(), TopicError> {
    check_length(name)?;
    validate_characters(name)
}

/// Checks the characters of a topic name. Unlike [`validate_name`], it accepts the empty topic that goes with an alias.
///
/// # Errors
/// Returns [`TopicError::Nul`] or [`TopicError::WildcardInName`].
pub fn validate_characters(name: &str) -> Result<(), TopicError> {
    if !has_nul_or_wildcard(name.as_bytes()) {
        return Ok(());
    }
    if name.contains('\0') { Err(TopicError::Nul) } else { Err(TopicError::WildcardInName) }
}

/// Returns whether `bytes` contain NUL, `+` or `#`. It tests eight bytes at a time, because every PUBLISH passes
/// through it.
#[inline]
fn has_nul_or_wildcard(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk::<8>() else {
        return bytes.iter().any(|byte| matches!(byte, 0 | b'+' | b'#'));
    };
    let (chunks, _) = bytes.as_chunks::<8>();
    chunks.iter().fold(word_has_nul_or_wildcard(*last), |found, chunk| found | word_has_nul_or_wildcard(*chunk))
}

#[inline]
fn word_has_nul_or_wildcard(chunk: [u8; 8]) -> bool {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x01; 8]);
    const HIGH_BITS: u64 = u64::from_ne_bytes([0x80; 8]);
    // `+` and `#` differ only in this bit.
    const WILDCARD_DIFFERENCE_BIT: u64 = u64::from_ne_bytes([b'+' ^ b'#'; 8]);
    const PLUS_IN_EACH_BYTE: u64 = u64::from_ne_bytes([b'+'; 8]);
    let word = u64::from_ne_bytes(chunk);
    let wildcards = (word | WILDCARD_DIFFERENCE_BIT) ^ PLUS_IN_EACH_BYTE;
    // The result is non-zero if and only if one of the word's bytes is zero.
    let zero_byte = |word: u64| word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS;
    (zero_byte(word) | zero_byte(wildcards)) != 0
}

/// Checks that `filter` is a valid topic filter, shared or not.
///
/// # Errors
/// The same as [`TopicFilter::parse`].
pub fn validate_filter(filter: &str) -> Result<(), TopicError> {
    TopicFilter::parse(filter).map(|_| ())
}

fn check_length(topic: &str) -> Result<(), TopicError> {
    match topic.len() {
        0 => Err(TopicError::Empty),
        1..=MAX_TOPIC_LEN => Ok(()),
        // A tenant's names may be as long as any others before they are mapped.
        len if len <= MAX_TOPIC_LEN + tenant::MAX_ADDED_LEN && tenant::is_below_tenants(topic) => Ok(()),
        _ => Err(TopicError::TooLong),
    }
}

fn validate_levels(filter: &str) -> Result<(), TopicError> {
    if filter.contains('\0') {
        return Err(TopicError::Nul);
    }
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        if level.contains('#') && (level != "#" || levels.peek().is_some()) {
            return Err(TopicError::MisplacedHash);
        }
        if level.contains('+') && level != "+" {
            return Err(TopicError::MisplacedPlus);
        }
    }
    Ok(())
}

/// Returns whether `filter` matches `topic`. Both must be valid, and the filter must have no share group.
///
/// A wildcard in the first level does not match a topic that starts with `$` [MQTT-4.7.2-1].
pub fn matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let mut topic_levels = topic.split('/');
    for level in filter.split('/') {
        if level == "#" {
            // This includes the parent level: `a/#` matches `a` [MQTT 5.0 §4.7.1.2].
            return true;
        }
        match topic_levels.next() {
            Some(topic_level) if level == "+" || level == topic_level => {}
            Some(_) | None => return false,
        }
    }
    topic_levels.next().is_none()
}

/// Returns whether `wider` matches every topic that `filter` matches. Both must be valid and have no share group.
///
/// It can give a false negative: `+/#` is not found to cover `#`, although they match the same topics.
pub fn covers(wider: &str, filter: &str) -> bool {
    if filter.starts_with('$') && wider.starts_with(['+', '#']) {
        return false;
    }
    let mut wide = wider.split('/');
    let mut levels = filter.split('/');
    loop {
        match (wide.next(), levels.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some("+"), Some(level)) if level != "#" => {}
            (Some(one), Some(other)) if one == other => {}
            (Some(_), _) | (None, Some(_)) => return false,
        }
    }
}

/// Returns whether some topic matches both filters. They must be valid and have no share group.
pub fn overlap(one: &str, other: &str) -> bool {
    let passes_dollar_rule =
        |filter: &str, other_filter: &str| !(other_filter.starts_with('$') && filter.starts_with(['+', '#']));
    if !passes_dollar_rule(one, other) || !passes_dollar_rule(other, one) {
        return false;
    }
    let mut one_levels = one.split('/');
    let mut other_levels = other.split('/');
    loop {
        match (one_levels.next(), other_levels.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(one), Some(other)) if one == other || one == "+" || other == "+" => {}
            (Some(_), _) | (None, Some(_)) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_topics_are_reserved() {
        for reserved in ["$SYS", "$SYS/broker/uptime", "$SYS/broker/connection/edge", "$events/client_connected/x"] {
            assert!(is_reserved(reserved), "{reserved}");
        }
        for open in ["$SYSTEM", "a/$SYS", "$thing/up", "SYS", "$SYS/broker/connection/edge/state"] {
            assert!(!is_reserved(open), "{open}");
        }
    }

    #[test]
    fn dead_letters_are_reserved_like_receipts() {
        for reserved in ["$receipts", "$receipts/a", "$dead-letter", "$dead-letter/workers/a"] {
            assert!(is_reserved(reserved) && !is_event_or_system(reserved), "{reserved}");
        }
        for open in ["$receiptsx", "$dead-letters/a", "edge/$dead-letter/workers/a", "$share/workers/a"] {
            assert!(!is_reserved(open), "{open}");
        }
    }

    #[test]
    fn filters_match_the_specification_examples() {
        let cases = [
            ("sport/tennis/player1/#", "sport/tennis/player1", true),
            ("sport/tennis/player1/#", "sport/tennis/player1/score/wimbledon", true),
            ("sport/#", "sport", true),
            ("sport/#", "sports", false),
            ("#", "a/b/c", true),
            ("#", "/", true),
            ("sport/tennis/+", "sport/tennis/player1", true),
            ("sport/tennis/+", "sport/tennis/player1/ranking", false),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("+/+", "/finance", true),
            ("/+", "/finance", true),
            ("+", "/finance", false),
            ("+/#", "a", true),
            ("a/+/#", "a", false),
            ("a//b", "a//b", true),
            ("a/+/b", "a//b", true),
            ("a", "A", false),
            ("", "", true),
        ];
        for (filter, topic, expected) in cases {
            assert_eq!(matches(filter, topic), expected, "{filter} on {topic}");
        }
    }

    /// Compares all filters of up to three levels from a small alphabet, against all topics of up to four.
    #[test]
    fn covers_and_overlap_agree_with_exhaustive_matching() {
        let all = |letters: &[&str], max_levels: usize| {
            let mut found = vec![Vec::new()];
            for _ in 0..max_levels {
                let longer = found.iter().flat_map(|levels: &Vec<String>| {
                    letters.iter().map(|letter| [levels.clone(), vec![(*letter).to_owned()]].concat())
                });
                found.extend(longer.collect::<Vec<_>>());
            }
            let mut texts: Vec<String> = found.iter().skip(1).map(|levels| levels.join("/")).collect();
            texts.sort();
            texts.dedup();
            texts
        };
        let topics = all(&["a", "b", "$c"], 4);
        let mut filters = all(&["a", "$c", "+", "#"], 3);
        filters.retain(|filter| validate_filter(filter).is_ok());
        for one in &filters {
            for other in &filters {
                let both = topics.iter().any(|topic| matches(one, topic) && matches(other, topic));
                assert_eq!(overlap(one, other), both, "{one} and {other}");
                let within = topics.iter().all(|topic| !matches(other, topic) || matches(one, topic));
                assert!(!covers(one, other) || within, "{one} covers {other}");
                assert!(covers(one, other) || !within || other.contains('#'), "{one} and {other}");
            }
        }
    }

    /// A wildcard in the first level does not match a topic that starts with `$` [MQTT-4.7.2-1].
    #[test]
    fn leading_wildcard_never_matches_a_dollar_topic() {
        assert!(!matches("#", "$SYS/uptime"));
        assert!(!matches("+/uptime", "$SYS/uptime"));
        assert!(!matches("+", "$SYS"));
        assert!(matches("$SYS/#", "$SYS/uptime"));
        assert!(matches("$SYS/#", "$SYS"));
        assert!(matches("$SYS/+", "$SYS/uptime"));
        assert!(matches("a/#", "a/$SYS"), "only the first level is special");
    }

    #[test]
    fn wildcard_must_occupy_a_whole_level() {
        for valid in ["#", "+", "a/#", "+/a", "a/+/b", "/", "//", "+/#", "+/+", "$SYS/#", "$share", "$sharez/a"] {
            assert_eq!(validate_filter(valid), Ok(()), "{valid}");
        }
        for (invalid, error) in [
            ("", TopicError::Empty),
            ("a#", TopicError::MisplacedHash),
            ("#/a", TopicError::MisplacedHash),
            ("a/#/b", TopicError::MisplacedHash),
            ("##", TopicError::MisplacedHash),
            ("#/", TopicError::MisplacedHash),
            ("a+", TopicError::MisplacedPlus),
            ("a/+b/c", TopicError::MisplacedPlus),
            ("++", TopicError::MisplacedPlus),
            ("+#", TopicError::MisplacedHash),
            ("a\0", TopicError::Nul),
        ] {
            assert_eq!(validate_filter(invalid), Err(error), "{invalid}");
        }
    }

    /// A shared filter needs a group without wildcards, followed by a filter [MQTT-4.8.2-1], [MQTT-4.8.2-2].
    #[test]
    fn shared_filter_is_split_into_group_and_filter() {
        assert_eq!(TopicFilter::parse("$share/g/a/+"), Ok(TopicFilter { group: Some("g"), filter: "a/+" }));
        assert_eq!(TopicFilter::parse("$share/g//"), Ok(TopicFilter { group: Some("g"), filter: "/" }));
        assert_eq!(TopicFilter::parse("$SHARE/g/a"), Ok(TopicFilter { group: None, filter: "$SHARE/g/a" }));
        for malformed in ["$share/", "$share/g", "$share/g/", "$share//a", "$share/+/a", "$share/g#/a"] {
            assert_eq!(TopicFilter::parse(malformed), Err(TopicError::MalformedShare), "{malformed}");
        }
        assert_eq!(TopicFilter::parse("$share/g/a#"), Err(TopicError::MisplacedHash));
        assert_eq!(TopicFilter::parse("$share/g\0/a"), Err(TopicError::Nul));
    }

    #[test]
    fn forbidden_character_is_detected_at_every_position() {
        for len in 1..40 {
            for at in 0..len {
                for byte in 0..=0x7F_u8 {
                    let mut name = vec![b'x'; len];
                    name[at] = byte;
                    let name = String::from_utf8(name).unwrap();
                    let expected = match byte {
                        0 => Err(TopicError::Nul),
                        b'+' | b'#' => Err(TopicError::WildcardInName),
                        _ => Ok(()),
                    };
                    assert_eq!(validate_name(&name), expected, "{name:?}");
                }
            }
        }
        assert_eq!(validate_name("żółć ᚠᛇᚻ 日本語 \u{FFFF} \u{10FFFF} £«"), Ok(()));
    }

    #[test]
    fn topic_name_rejects_wildcards_nul_and_invalid_length() {
        assert_eq!(validate_name("a/b $ é"), Ok(()));
        assert_eq!(validate_name(&"x".repeat(MAX_TOPIC_LEN)), Ok(()));
        assert_eq!(validate_name(&"x".repeat(MAX_TOPIC_LEN + 1)), Err(TopicError::TooLong));
        assert_eq!(validate_name(""), Err(TopicError::Empty));
        assert_eq!(validate_name("a/+"), Err(TopicError::WildcardInName));
        assert_eq!(validate_name("a#b"), Err(TopicError::WildcardInName));
        assert_eq!(validate_name("a\0+"), Err(TopicError::Nul));
    }
}
