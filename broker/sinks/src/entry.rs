//! Sinks in the registry.

use bytes::Bytes;
use rollcall_access::registry::parse_value;
use serde::{Deserialize, Serialize};

use super::definition::{SinkKind, Sink};
use super::cipher::SecretCipher;

/// The section with all sinks, by their names.
pub const SINKS_SECTION: &str = "sinks";

/// A sink in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredSinkEntry", into = "StoredSinkEntry")]
pub struct SinkEntry {
    pub sink: Sink,
    /// Rises when events that were given up are to be sent again.
    pub revision: u64,
    /// By an operator. Unlike `enabled`, this stays when the sink is entered again, as those from files are.
    pub paused: bool,
}

/// How it is stored.
#[derive(Serialize, Deserialize)]
struct StoredSinkEntry {
    sink: Sink,
    #[serde(default)]
    revision: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    /// Only for the type `pull`: whether it is enabled. Earlier versions do not know this type. They ignore this field, and
    /// find a file that is switched off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pull: Option<bool>,
}

impl From<SinkEntry> for StoredSinkEntry {
    fn from(SinkEntry { mut sink, revision, paused }: SinkEntry) -> Self {
        let pull = (sink.r#type == SinkKind::Pull).then_some(sink.enabled);
        if pull.is_some() {
            sink.r#type = SinkKind::File;
            sink.enabled = false;
        }
        StoredSinkEntry { sink, revision, paused, pull }
    }
}

impl From<StoredSinkEntry> for SinkEntry {
    fn from(StoredSinkEntry { mut sink, revision, paused, pull }: StoredSinkEntry) -> Self {
        if let Some(enabled) = pull {
            sink.r#type = SinkKind::Pull;
            sink.enabled = enabled;
        }
        SinkEntry { sink, revision, paused }
    }
}

impl SinkEntry {
    /// Whether a node has to serve it. Consumers ask for what is in a pull sink.
    pub fn has_worker(&self) -> bool {
        self.sink.enabled && !self.paused && self.sink.r#type != SinkKind::Pull
    }

    /// Some types store what no other type knows: which events consumers have received, the state of QoS 2, offsets.
    ///
    /// # Errors
    /// Why `sink` cannot replace the entry `before`.
    pub fn check_type_change(before: Option<&Bytes>, sink: &Sink) -> Result<(), String> {
        let fixed =
            |sink: &Sink| Some(sink.r#type).filter(|kind| [SinkKind::Pull, SinkKind::Bridge, SinkKind::KafkaSource].contains(kind));
        match before.and_then(parse_value::<SinkEntry>) {
            Some(before) if fixed(&before.sink) != fixed(sink) => Err(
                "type: no sink can become one of the type pull, bridge or kafka_source, or stop being one: remove it \
                     first, or take another name"
                    .into(),
            ),
            _ => Ok(()),
        }
    }

    /// The entry that replaces `before`; `None` if nothing changes. `last` is the last event in the log: a new sink
    /// begins after it.
    pub fn for_update(before: Option<&Bytes>, mut sink: Sink, last_seq: u64, cipher: &SecretCipher) -> Option<SinkEntry> {
        let before = before.and_then(parse_value::<SinkEntry>);
        let decrypt = |SinkEntry { sink, revision, paused }| Some(SinkEntry { sink: cipher.decrypt(sink).ok()?, revision, paused });
        let before = before.and_then(decrypt);
        if sink.after.is_none() {
            sink.after = Some(before.as_ref().and_then(|before| before.sink.after).unwrap_or(last_seq));
        }
        let (revision, paused) = before.as_ref().map_or((0, false), |before| (before.revision, before.paused));
        if before.is_some_and(|before| before.sink == sink) {
            return None;
        }
        Some(SinkEntry { sink, revision, paused })
    }

    /// The entry with its secrets encrypted. `level` is the cluster's feature level.
    pub fn to_value(&self, cipher: &SecretCipher, level: u32) -> Option<Bytes> {
        let encrypted = SinkEntry { sink: cipher.encrypt(self.sink.clone(), level), ..*self };
        // Plain strings and numbers: it cannot fail.
        serde_json::to_vec(&encrypted).ok().map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_sink_is_stored_as_a_disabled_file_sink_for_older_versions() {
        let sink: Sink = toml::from_str("type = \"pull\"\nsecret = \"k\"").expect("a sink");
        let stored = SinkEntry { sink: sink.clone(), revision: 2, paused: false }.to_value(&SecretCipher::without_key(), 1).expect("JSON");
        let json: serde_json::Value = serde_json::from_slice(&stored).expect("JSON");
        assert_eq!((&json["sink"]["type"], &json["sink"]["enabled"]), (&"file".into(), &false.into()));
        let entry: SinkEntry = parse_value(&stored).expect("an entry");
        assert_eq!((&entry.sink, entry.revision), (&sink, 2));
        let file = Sink { r#type: SinkKind::File, secret: None, ..sink.clone() };
        assert!(SinkEntry::check_type_change(Some(&stored), &sink).is_ok() && SinkEntry::check_type_change(None, &sink).is_ok());
        assert!(SinkEntry::check_type_change(Some(&stored), &file).is_err(), "what consumers have received would be lost");
    }

    #[test]
    fn updated_sink_keeps_its_start_position() {
        let sink: Sink = toml::from_str("type = \"file\"").expect("a sink");
        let cipher = SecretCipher::without_key();
        let first = SinkEntry::for_update(None, sink.clone(), 7, &cipher).expect("it is new").to_value(&cipher, 1);
        assert!(SinkEntry::for_update(first.as_ref(), sink.clone(), 99, &cipher).is_none());
        let changed = Sink { enabled: false, ..sink };
        let second = SinkEntry::for_update(first.as_ref(), changed, 99, &cipher).expect("it has changed");
        assert_eq!(second.sink.after, Some(7));
    }
}
