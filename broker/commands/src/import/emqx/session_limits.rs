//! Translates the limits that each of EMQX's zones has for itself, but that all of Rollcall's listeners share.
//!
//! The largest value that is in effect on any imported listener is taken, so that no client gets less than it had.

use rollcall_config::{format_size, parse_size};

use super::convert::{self, ConvertedValue};
use super::listeners::ImportedListener;
use super::section::HoconSection;
use super::settings::OVERRIDDEN_REASON;
use super::units::parse_duration_ms;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{self, Different, MorePermissive, Skipped};

/// The default of `inbox.max_messages`, which the import never lowers.
const DEFAULT_QUEUE_MESSAGES: u64 = 10_000;
/// The highest value of `inbox.max_messages`.
const MAX_QUEUE_MESSAGES: u64 = 10_000_000;
/// The default of `inbox.max_bytes`, which the import never lowers.
const MIN_QUEUE_BYTES: u64 = 4 << 20;
/// The default of `sinks.max_bytes`. A higher `inbox.max_bytes` would raise it, and with it the disk that a node needs.
const MAX_QUEUE_BYTES: u64 = 1 << 30;
/// The largest average message size for which a queue gets room. A clean session's queue is in memory, so with room for
/// packets of 1 MiB, one stalled subscriber could take 1 GiB even with EMQX's defaults.
const MAX_AVERAGE_MESSAGE_BYTES: u64 = 64 << 10;

/// A setting of EMQX that becomes a key for all listeners.
struct SessionLimit {
    path: &'static str,
    key: &'static str,
    /// Reads a value. `u64::MAX` stands for no limit.
    parse: fn(&str) -> Option<u64>,
    emqx_default: u64,
    /// The report's row if every listener has EMQX's default, in which case Rollcall's default applies.
    default_row: (ImportOutcome, &'static str),
}

const CONNECT_TIMEOUT: SessionLimit = SessionLimit {
    path: "mqtt.idle_timeout",
    key: "session.connect_timeout",
    parse: |text| convert::parse_limit(text, parse_duration_ms),
    emqx_default: 15_000,
    default_row: (MorePermissive, "15s in EMQX; session.connect_timeout is 1m, including the handshakes"),
};
const TOPIC_ALIASES: SessionLimit = SessionLimit {
    path: "mqtt.max_topic_alias",
    key: "session.topic_alias_maximum",
    parse: convert::parse_count,
    emqx_default: 65_535,
    default_row: (Different, "65535 in EMQX; session.topic_alias_maximum is 32"),
};
const AWAITING_RELEASE: SessionLimit = SessionLimit {
    path: "mqtt.max_awaiting_rel",
    key: "session.receive_maximum",
    parse: convert::parse_count,
    emqx_default: 100,
    default_row: (MorePermissive, "100 in EMQX; session.receive_maximum is 256, and counts QoS 1 too"),
};
const INFLIGHT_MESSAGES: SessionLimit = SessionLimit {
    path: "mqtt.max_inflight",
    key: "session.max_inflight",
    parse: convert::parse_count,
    emqx_default: 32,
    default_row: (MorePermissive, "32 in EMQX; session.max_inflight is auto, which sends up to 1000 at once"),
};
const QUEUE_LENGTH: SessionLimit = SessionLimit {
    path: "mqtt.max_mqueue_len",
    key: "inbox.max_messages",
    parse: |text| convert::parse_count(text).map(|length| if length == 0 { u64::MAX } else { length }),
    emqx_default: 1_000,
    default_row: (MorePermissive, "1000 in EMQX; inbox.max_messages is 10000"),
};

/// A value of a limit, from a zone, the top level or EMQX's default.
struct LimitSource<'a> {
    /// The setting's path, or `None` for the default.
    path: Option<String>,
    value: u64,
    /// The listeners on which it is in effect.
    listeners: Vec<&'a str>,
}

/// The values of one limit that are in effect on the imported listeners.
struct EffectiveLimit<'a> {
    limit: &'a SessionLimit,
    sources: Vec<LimitSource<'a>>,
}

/// The most messages that EMQX kept for one session, queued and in flight.
pub struct QueueCapacity {
    /// The setting that decides it, for the report.
    subject: String,
    messages: u64,
}

/// Removes these limits from the top level and from the listeners' zones, and sets or reports each.
pub fn translate(config: &mut HoconSection, listeners: &[ImportedListener], plan: &mut ImportPlan) -> QueueCapacity {
    let mut take = |limit| EffectiveLimit::take(limit, config, listeners, plan);
    let connect_timeout = take(&CONNECT_TIMEOUT);
    let topic_aliases = take(&TOPIC_ALIASES);
    let awaiting_release = take(&AWAITING_RELEASE);
    let inflight = take(&INFLIGHT_MESSAGES);
    let queue = take(&QUEUE_LENGTH);

    connect_timeout.set_unless_default(plan, |ms| convert::clamp_duration(ms, 100..=600_000));
    topic_aliases.set_unless_default(plan, |count| convert::clamp_count(count, 0..=65_535));
    awaiting_release.set_unless_default(plan, |count| {
        convert::clamp_count(count, 1..=65_535).with_difference(Different, "QoS 1 messages count too")
    });
    inflight.set_unless_default(plan, |count| convert::clamp_count(count, 1..=10_000));

    let with_inflight = |length: u64| length.saturating_add(inflight.largest().value);
    let convert_length = |length| {
        match with_inflight(length) {
        ..DEFAULT_QUEUE_MESSAGES => ConvertedValue::exact(DEFAULT_QUEUE_MESSAGES as i64).with_difference(
            MorePermissive,
            "it is not lowered, because it also limits a burst to a connected client, which EMQX sends at once at QoS 0",
        ),
        messages => convert::clamp_count(messages, 1..=MAX_QUEUE_MESSAGES)
            .with_difference(Different, "it includes max_inflight, because messages in flight count too"),
    }
    };
    let messages = with_inflight(queue.largest().value).min(MAX_QUEUE_MESSAGES);
    if messages > DEFAULT_QUEUE_MESSAGES {
        queue.set(plan, convert_length);
    } else {
        queue.set_unless_default(plan, convert_length);
    }
    QueueCapacity { subject: queue.subject(queue.largest()), messages }
}

impl QueueCapacity {
    /// Sets `inbox.max_bytes`, for which EMQX has no equivalent. Call it after the listeners' packet sizes are set.
    pub fn set_byte_limit(&self, plan: &mut ImportPlan) {
        let packet_sizes = plan.settings.iter().filter(|(key, _)| key.ends_with(".max_packet_size"));
        let largest_packet = packet_sizes.filter_map(|(_, size)| parse_size(size.as_str()?)).max();
        let packet_bytes = largest_packet.unwrap_or(MIN_QUEUE_BYTES);
        let wanted_bytes = self.messages * packet_bytes.min(MAX_AVERAGE_MESSAGE_BYTES);
        let max_bytes =
            wanted_bytes.max(packet_bytes).next_multiple_of(1 << 20).clamp(MIN_QUEUE_BYTES, MAX_QUEUE_BYTES);
        let average_bytes = max_bytes / self.messages.max(1);
        let difference = if average_bytes >= packet_bytes {
            "EMQX has no such limit, but a full queue of the largest packets fits".to_owned()
        } else {
            format!(
                "EMQX has no such limit, so a queue drops messages sooner if they average more than {average_bytes} \
                 bytes. Raise inbox.max_bytes for those, but a clean session can take that much memory"
            )
        };
        plan.set_with_difference(&self.subject, "inbox.max_bytes", format_size(max_bytes), &difference);
    }
}

impl SessionLimit {
    /// Removes the setting at `path`, and returns it as a source without listeners. An unreadable value is reported.
    fn take_source<'a>(
        &self,
        path: String,
        config: &mut HoconSection,
        plan: &mut ImportPlan,
    ) -> Option<LimitSource<'a>> {
        let setting = Some(config.take_section(&path)).filter(|setting| !setting.is_empty())?;
        let Some(value) = setting.as_text().and_then(self.parse) else {
            plan.note(MorePermissive, path, format!("its value cannot be read, so it does not set {}", self.key));
            return None;
        };
        Some(LimitSource { path: Some(path), value, listeners: Vec::new() })
    }
}

impl<'a> EffectiveLimit<'a> {
    fn take(
        limit: &'a SessionLimit,
        config: &mut HoconSection,
        listeners: &'a [ImportedListener],
        plan: &mut ImportPlan,
    ) -> Self {
        let default = LimitSource { path: None, value: limit.emqx_default, listeners: Vec::new() };
        let mut inherited = limit.take_source(limit.path.to_owned(), config, plan).unwrap_or(default);
        let mut sources: Vec<LimitSource<'a>> = Vec::new();
        for listener in listeners {
            let path = format!("zones.{}.{}", listener.zone, limit.path);
            // Only the first listener of a zone still finds the setting.
            sources.extend(limit.take_source(path.clone(), config, plan));
            let from_zone = sources.iter_mut().find(|source| source.path.as_ref() == Some(&path));
            from_zone.unwrap_or(&mut inherited).listeners.push(&listener.name);
        }
        if sources.is_empty() || !inherited.listeners.is_empty() {
            sources.push(inherited);
        } else if let Some(path) = inherited.path {
            plan.note(Skipped, path, OVERRIDDEN_REASON);
        }
        Self { limit, sources }
    }

    fn largest(&self) -> &LimitSource<'a> {
        self.sources.iter().max_by_key(|source| source.value).expect("a limit has at least one source")
    }

    fn subject(&self, source: &LimitSource<'_>) -> String {
        source.path.clone().unwrap_or_else(|| format!("{} (default)", self.limit.path))
    }

    /// Like [`Self::set`], but only reports the difference between the defaults if no listener has another value.
    fn set_unless_default(&self, plan: &mut ImportPlan, convert: impl Fn(u64) -> ConvertedValue) {
        if self.sources.iter().any(|source| source.path.is_some()) {
            return self.set(plan, convert);
        }
        let (outcome, effect) = self.limit.default_row;
        plan.note(outcome, self.subject(self.largest()), effect);
    }

    /// Sets the key to the largest value, and reports the listeners that had a smaller one.
    fn set(&self, plan: &mut ImportPlan, convert: impl Fn(u64) -> ConvertedValue) {
        let key = self.limit.key;
        let shared = convert(self.largest().value).value;
        for source in &self.sources {
            let subject = self.subject(source);
            let converted = convert(source.value);
            if converted.value == shared {
                let difference = converted.differences.join("; ");
                plan.set_with_outcome(subject, key, converted.value, converted.outcome, &difference);
            } else {
                let result = format!(
                    "raised for the listeners {}: all share {key} = {shared}, from {}",
                    source.listeners.join(", "),
                    self.subject(self.largest())
                );
                plan.note(MorePermissive, subject, result);
            }
        }
    }
}
