//! How a sink is stored in the registry.

use bytes::Bytes;
use rollcall_access::registry::parse_value;
use serde::{Deserialize, Serialize};

use super::cipher::{DecryptionError, SecretCipher};
use super::definition::{SinkDefinition, SinkKind};
use super::sink::{Sink, SinkDefinitionError};

/// The registry section with all sinks, by name.
pub const SINKS_SECTION: &str = "sinks";

/// A sink's definition and operational state, as stored in the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredSinkEntry", into = "StoredSinkEntry")]
pub struct SinkEntry {
    definition: SinkDefinition,
    /// Parsed from `definition`.
    sink: Sink,
    /// Incremented when dead letters are to be retried, which restarts the sink.
    pub revision: u64,
    /// Whether an operator has paused the sink. Unlike `enabled`, this survives an update of the definition, such as a
    /// reload from a file.
    pub paused: bool,
}

/// The serialized form of a [`SinkEntry`].
#[derive(Serialize, Deserialize)]
struct StoredSinkEntry {
    sink: SinkDefinition,
    #[serde(default)]
    revision: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    /// Only for the type `pull`: whether the sink is enabled. The rest of such an entry is stored as a disabled
    /// file sink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pull: Option<bool>,
    /// The fields whose URL has a secret path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    secret_paths: Vec<String>,
}

impl From<SinkEntry> for StoredSinkEntry {
    fn from(SinkEntry { definition: mut sink, revision, paused, sink: _ }: SinkEntry) -> Self {
        let pull = (sink.r#type == SinkKind::Pull).then_some(sink.enabled);
        if pull.is_some() {
            sink.r#type = SinkKind::File;
            sink.enabled = false;
        }
        let secret_paths = sink.urls_mut().filter(|(_, url)| url.is_path_secret());
        let secret_paths = secret_paths.map(|(field, _)| field.to_owned()).collect();
        StoredSinkEntry { sink, revision, paused, pull, secret_paths }
    }
}

impl From<StoredSinkEntry> for SinkEntry {
    fn from(StoredSinkEntry { mut sink, revision, paused, pull, secret_paths }: StoredSinkEntry) -> Self {
        for (_, url) in sink.urls_mut().filter(|(field, _)| secret_paths.iter().any(|secret| secret == field)) {
            url.hide_path();
        }
        if let Some(enabled) = pull {
            sink.r#type = SinkKind::Pull;
            sink.enabled = enabled;
        }
        SinkEntry { revision, paused, ..SinkEntry::new(sink) }
    }
}

impl SinkEntry {
    pub fn new(definition: SinkDefinition) -> Self {
        SinkEntry { sink: Sink::parse_unchecked(&definition), definition, revision: 0, paused: false }
    }

    /// Returns an entry with the same operational state and another definition.
    pub fn with_definition(&self, definition: SinkDefinition) -> Self {
        SinkEntry { revision: self.revision, paused: self.paused, ..SinkEntry::new(definition) }
    }

    pub fn definition(&self) -> &SinkDefinition {
        &self.definition
    }

    pub fn into_definition(self) -> SinkDefinition {
        self.definition
    }

    /// Returns the parsed sink. Its secrets are as they are stored, and so may be encrypted.
    pub fn sink(&self) -> &Sink {
        &self.sink
    }

    /// Like [`Self::sink`], but by value.
    pub fn into_sink(self) -> Sink {
        self.sink
    }

    /// Returns the parsed sink with its secrets in plaintext.
    pub(crate) fn decrypt(&self, cipher: &SecretCipher) -> Result<Sink, DecryptionError> {
        Ok(Sink::parse_unchecked(&cipher.decrypt(self.definition.clone())?))
    }

    /// Returns whether the sink is enabled, and not paused.
    pub fn is_active(&self) -> bool {
        self.sink.enabled && !self.paused
    }

    /// Returns whether a node must run a worker for this sink. Pull sinks need none, because consumers fetch their
    /// events.
    pub fn has_worker(&self) -> bool {
        self.is_active() && self.sink.kind().properties().has_worker
    }

    /// Checks that a sink of type `kind` may replace the stored entry `before`.
    ///
    /// # Errors
    /// Fails if the type would change from or to one that stores state which no other type understands.
    pub fn check_type_change(before: Option<&Bytes>, kind: SinkKind) -> Result<(), SinkDefinitionError> {
        let stateful_kind = |kind: SinkKind| kind.properties().has_private_state.then_some(kind);
        match before.and_then(parse_value::<SinkEntry>) {
            Some(before) if stateful_kind(before.sink.kind()) != stateful_kind(kind) => {
                Err(SinkDefinitionError::TypeChange)
            }
            _ => Ok(()),
        }
    }

    /// Builds the entry that replaces `before`, or returns `None` if nothing changes. A new sink starts after the event
    /// `last_seq`.
    pub fn for_update(
        before: Option<&Bytes>,
        mut definition: SinkDefinition,
        last_seq: u64,
        cipher: &SecretCipher,
    ) -> Option<SinkEntry> {
        let before = before.and_then(parse_value::<SinkEntry>);
        if definition.after.is_none() {
            definition.after = Some(before.as_ref().and_then(|before| before.sink.after).unwrap_or(last_seq));
        }
        let Some(before) = before else { return Some(SinkEntry::new(definition)) };
        let is_same = cipher.decrypt(before.definition.clone()).is_ok_and(|before| before == definition);
        (!is_same).then(|| before.with_definition(definition))
    }

    /// Serializes the entry with its secrets encrypted.
    pub fn to_value(&self, cipher: &SecretCipher) -> Option<Bytes> {
        let encrypted = self.with_definition(cipher.encrypt(self.definition.clone()));
        // Serializing plain strings and numbers cannot fail.
        serde_json::to_vec(&encrypted).ok().map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_sink_is_stored_as_a_disabled_file_sink() {
        let sink: SinkDefinition = toml::from_str("type = \"pull\"\nsecret = \"k\"").expect("invalid sink definition");
        let stored = SinkEntry { revision: 2, ..SinkEntry::new(sink.clone()) }
            .to_value(&SecretCipher::default())
            .expect("JSON conversion failed");
        let json: serde_json::Value = serde_json::from_slice(&stored).expect("JSON conversion failed");
        assert_eq!((&json["sink"]["type"], &json["sink"]["enabled"]), (&"file".into(), &false.into()));
        let entry: SinkEntry = parse_value(&stored).expect("failed to parse entry");
        assert_eq!((entry.definition(), entry.revision), (&sink, 2));
        assert!(
            SinkEntry::check_type_change(Some(&stored), SinkKind::Pull).is_ok()
                && SinkEntry::check_type_change(None, SinkKind::Pull).is_ok()
        );
        assert!(
            SinkEntry::check_type_change(Some(&stored), SinkKind::File).is_err(),
            "unacknowledged events would be lost"
        );
    }

    #[test]
    fn updated_sink_keeps_its_start_position() {
        let sink: SinkDefinition = toml::from_str("type = \"file\"").expect("invalid sink definition");
        let cipher = SecretCipher::default();
        let first = SinkEntry::for_update(None, sink.clone(), 7, &cipher)
            .expect("a new sink should produce an entry")
            .to_value(&cipher);
        assert!(SinkEntry::for_update(first.as_ref(), sink.clone(), 99, &cipher).is_none());
        let changed = SinkDefinition { enabled: false, ..sink };
        let second = SinkEntry::for_update(first.as_ref(), changed, 99, &cipher)
            .expect("a changed sink should produce an entry");
        assert_eq!(second.sink.after, Some(7));
    }
}
