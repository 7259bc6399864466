//! Sinks in the registry.

use bytes::Bytes;
use rollcall_access::registry::parsed;
use serde::{Deserialize, Serialize};

use super::definition::{Kind, Sink};
use super::seal::Seal;

/// The section with all sinks, by their names.
pub const SINKS: &str = "sinks";

/// A sink in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Entry {
    pub sink: Sink,
    /// Rises when events that were given up are to be sent again.
    pub revision: u64,
    /// By an operator. Unlike `enabled`, this stays when the sink is entered again, as those from files are.
    pub paused: bool,
}

/// How it is stored.
#[derive(Serialize, Deserialize)]
struct Stored {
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

impl From<Entry> for Stored {
    fn from(Entry { mut sink, revision, paused }: Entry) -> Self {
        let pull = (sink.r#type == Kind::Pull).then_some(sink.enabled);
        if pull.is_some() {
            sink.r#type = Kind::File;
            sink.enabled = false;
        }
        Stored { sink, revision, paused, pull }
    }
}

impl From<Stored> for Entry {
    fn from(Stored { mut sink, revision, paused, pull }: Stored) -> Self {
        if let Some(enabled) = pull {
            sink.r#type = Kind::Pull;
            sink.enabled = enabled;
        }
        Entry { sink, revision, paused }
    }
}

impl Entry {
    /// Whether a node has to serve it. Consumers ask for what is in a pull sink.
    pub fn has_worker(&self) -> bool {
        self.sink.enabled && !self.paused && self.sink.r#type != Kind::Pull
    }

    /// Some types store what no other type knows: which events consumers have received, the state of QoS 2, offsets.
    ///
    /// # Errors
    /// Why `sink` cannot replace the entry `before`.
    pub fn check_type(before: Option<&Bytes>, sink: &Sink) -> Result<(), String> {
        let fixed =
            |sink: &Sink| Some(sink.r#type).filter(|kind| [Kind::Pull, Kind::Bridge, Kind::KafkaSource].contains(kind));
        match before.and_then(parsed::<Entry>) {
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
    pub fn replacing(before: Option<&Bytes>, mut sink: Sink, last: u64, seal: &Seal) -> Option<Entry> {
        let before = before.and_then(parsed::<Entry>);
        let opened = |Entry { sink, revision, paused }| Some(Entry { sink: seal.open(sink).ok()?, revision, paused });
        let before = before.and_then(opened);
        if sink.after.is_none() {
            sink.after = Some(before.as_ref().and_then(|before| before.sink.after).unwrap_or(last));
        }
        let (revision, paused) = before.as_ref().map_or((0, false), |before| (before.revision, before.paused));
        if before.is_some_and(|before| before.sink == sink) {
            return None;
        }
        Some(Entry { sink, revision, paused })
    }

    /// The entry with its secrets encrypted. `level` is the cluster's feature level.
    pub fn to_value(&self, seal: &Seal, level: u32) -> Option<Bytes> {
        let closed = Entry { sink: seal.close(self.sink.clone(), level), ..*self };
        // Plain strings and numbers: it cannot fail.
        serde_json::to_vec(&closed).ok().map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_versions_find_a_pull_sink_switched_off() {
        let sink: Sink = toml::from_str("type = \"pull\"\nsecret = \"k\"").expect("a sink");
        let stored = Entry { sink: sink.clone(), revision: 2, paused: false }.to_value(&Seal::none(), 1).expect("JSON");
        let told: serde_json::Value = serde_json::from_slice(&stored).expect("JSON");
        assert_eq!((&told["sink"]["type"], &told["sink"]["enabled"]), (&"file".into(), &false.into()));
        let entry: Entry = parsed(&stored).expect("an entry");
        assert_eq!((&entry.sink, entry.revision), (&sink, 2));
        let file = Sink { r#type: Kind::File, secret: None, ..sink.clone() };
        assert!(Entry::check_type(Some(&stored), &sink).is_ok() && Entry::check_type(None, &sink).is_ok());
        assert!(Entry::check_type(Some(&stored), &file).is_err(), "what consumers have received would be lost");
    }

    #[test]
    fn a_sink_that_is_entered_again_goes_on_where_it_was() {
        let sink: Sink = toml::from_str("type = \"file\"").expect("a sink");
        let seal = Seal::none();
        let first = Entry::replacing(None, sink.clone(), 7, &seal).expect("it is new").to_value(&seal, 1);
        assert!(Entry::replacing(first.as_ref(), sink.clone(), 99, &seal).is_none());
        let changed = Sink { enabled: false, ..sink };
        let second = Entry::replacing(first.as_ref(), changed, 99, &seal).expect("it has changed");
        assert_eq!(second.sink.after, Some(7));
    }
}
