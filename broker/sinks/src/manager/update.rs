//! Creates and updates sinks, one at a time or as part of a transaction.

use std::time::Duration;

use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_cluster::{ClusterError, OperationError};
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{ExpectedValue, SetRegistryEntry};
use rollcall_util::retry::Backoff;
use tokio::time::{sleep, timeout};

use super::SinkManager;
use crate::definition::{REDACTED_PLACEHOLDER, SinkDefinition, SinkOutputMode};
use crate::entry::{SINKS_SECTION, SinkEntry};
use crate::journal::SinkJournal;
use crate::messages::{is_subscribed, sink_client_id};
use crate::setup::InvalidSinkError;
use crate::sink::{Sink, SinkDefinitionError};

/// How long saving a rule waits for its worker.
const WORKER_START_TIMEOUT: Duration = Duration::from_secs(3);
/// How often subscribing is tried while the sink's worker or another update claims the session too.
const MAX_SUBSCRIBE_ATTEMPTS: u32 = 10;
const SUBSCRIBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

const NOW_EVENTS_WARNING: &str = "the sink now gets new events instead of messages: this has replaced its whole definition, and `messages` is not set";
const NOW_MESSAGES_WARNING: &str =
    "the sink now gets messages instead of events, beginning with any that are still in its queue";
const FUTURE_POSITION_WARNING: &str = "`after` was ignored, because this cluster has no such event yet";

/// A sink cannot be created or updated.
#[derive(Debug, thiserror::Error)]
pub enum PutSinkError {
    #[error(transparent)]
    Invalid(#[from] InvalidSinkError),
    #[error(transparent)]
    Refused(#[from] OperationError),
}

/// The result of creating or updating a sink.
#[derive(Debug)]
pub struct SavedSink {
    pub existed: bool,
    pub has_changed: bool,
    /// Set if the result may be a surprise, such as a change from messages to events by leaving out an option.
    pub warning: Option<&'static str>,
}

/// The registry writes that create or update a sink. Once they are committed, [`SinkManager::activate`] must follow.
pub struct SinkUpdate {
    pub commands: Vec<SetRegistryEntry>,
    /// As in [`SavedSink`].
    pub warning: Option<&'static str>,
}

/// A valid definition that is not stored yet.
struct PendingSink {
    /// `None` if the stored entry is the same.
    entry: Option<SinkEntry>,
    /// The write of a new position, for a sink that changes from messages to events.
    position: Option<SetRegistryEntry>,
    warning: Option<&'static str>,
}

impl SinkManager {
    /// Creates or updates a sink. The sink receives all messages that are published afterwards.
    ///
    /// # Errors
    /// Fails if the definition is invalid, or the cluster does not accept it.
    pub async fn put(&self, name: &str, definition: SinkDefinition) -> Result<SavedSink, PutSinkError> {
        let before = self.cluster().roster().registry().get(SINKS_SECTION, name).cloned();
        let PendingSink { entry, position, warning } = self.build_entry(name, before.as_ref(), definition).await?;
        let Some(entry) = entry else { return Ok(SavedSink { existed: true, has_changed: false, warning }) };
        if let Some(position) = position {
            self.cluster().registry().set_entry(position).await?;
        }
        self.factory.subscribe(name, entry.sink(), None).await.map_err(OperationError::from)?;
        let epoch_before = self.session_epoch(name);
        let existed = self.store_entry(name, before, &entry).await?;
        self.wait_for_rule_worker(name, &entry, epoch_before).await;
        Ok(SavedSink { existed, has_changed: true, warning })
    }

    /// Like [`Self::put`], but changes nothing, and returns the writes for a transaction. They expect the entry `before`.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub async fn prepare_update(
        &self,
        name: &str,
        before: Option<&Bytes>,
        definition: SinkDefinition,
    ) -> Result<SinkUpdate, PutSinkError> {
        let PendingSink { entry, position, warning } = self.build_entry(name, before, definition).await?;
        let command = entry.map(|entry| SetRegistryEntry {
            section: SINKS_SECTION.into(),
            name: name.into(),
            value: entry.to_value(&self.cipher),
            expected: Some(ExpectedValue { value: before.cloned() }),
            ..SetRegistryEntry::default()
        });
        Ok(SinkUpdate { commands: command.into_iter().chain(position).collect(), warning })
    }

    /// Gives a sink's session the subscriptions of the definition that is stored now. This can be repeated at any time.
    ///
    /// A worker does the same when it starts, but a paused or disabled sink has none. If the sink was just updated,
    /// `update` has the epoch of its session from before, and this also waits for the worker of a rule.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub async fn activate(&self, name: &str, mut update: Option<Epoch>) -> Result<(), ClusterError> {
        let mut attempts = 0;
        let mut backoff = SUBSCRIBE_BACKOFF;
        // The entry is read again after each step, because another request may have changed or removed it.
        loop {
            let stored = self.cluster().roster().registry().get(SINKS_SECTION, name).cloned();
            let Some(entry) = stored.as_ref().and_then(parse_value::<SinkEntry>) else {
                if attempts > 0 && stored.is_none() {
                    self.cluster().sessions().end_internal_session(&sink_client_id(name)).await?;
                }
                return Ok(());
            };
            if is_subscribed(self.cluster(), name, entry.sink()) {
                if let Some(epoch_before) = update {
                    self.wait_for_rule_worker(name, &entry, epoch_before).await;
                }
                return Ok(());
            }
            if attempts == MAX_SUBSCRIBE_ATTEMPTS {
                return Err(ClusterError::Superseded);
            }
            attempts += 1;
            match self.factory.subscribe(name, entry.sink(), stored.as_ref()).await {
                Ok(()) => update = update.map(|_| self.session_epoch(name)),
                // The other claimant needs time to subscribe. Claiming again at once would only supersede it in turn.
                Err(ClusterError::Superseded) => sleep(backoff.next_delay_with_jitter()).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the epoch of the latest claim of a sink's session, or 0 if it has no session.
    pub fn session_epoch(&self, name: &str) -> Epoch {
        self.cluster().roster().sessions().get(&sink_client_id(name)).map_or(Epoch(0), |session| session.epoch)
    }

    /// QoS 0 messages are not queued, so they reach a rule only once its new worker has claimed the session.
    async fn wait_for_rule_worker(&self, name: &str, entry: &SinkEntry, epoch_before: Epoch) {
        if entry.has_worker() && entry.sink().has_rule() && !entry.sink().messages.is_empty() {
            let mut applied = self.cluster().replica().applied();
            drop(timeout(WORKER_START_TIMEOUT, applied.wait_for(|_| self.session_epoch(name) > epoch_before)).await);
        }
    }

    async fn build_entry(
        &self,
        name: &str,
        before: Option<&Bytes>,
        definition: SinkDefinition,
    ) -> Result<PendingSink, PutSinkError> {
        let (mut definition, sink) = self.validate_update(before, definition)?;
        self.factory.prepare(name, &sink)?;
        let mut warning = self.discard_future_position(&mut definition).await?;
        let mut position = None;
        let previous = before.and_then(parse_value).map(SinkEntry::into_sink);
        if let Some(previous) = previous.filter(|previous| previous.receives_events() != sink.receives_events()) {
            warning = Some(if sink.receives_events() { NOW_EVENTS_WARNING } else { NOW_MESSAGES_WARNING });
            position = sink.receives_events().then(|| self.begin_with_events(name, &previous, &mut definition));
        }
        let entry = SinkEntry::for_update(before, definition, self.cluster().events().last().0, &self.cipher);
        Ok(PendingSink { entry, position, warning })
    }

    /// Lets a sink that changes from messages to events begin with the next event, unless it has a new `after`.
    fn begin_with_events(&self, name: &str, previous: &Sink, definition: &mut SinkDefinition) -> SetRegistryEntry {
        let cluster = self.cluster();
        let after = definition
            .after
            .filter(|_| definition.after != previous.after)
            .unwrap_or_else(|| cluster.events().last().0);
        definition.after = Some(after);
        let mut journal = SinkJournal::open(cluster.clone(), name.to_owned(), after);
        journal.position.after = after;
        journal.into_overwrite_command()
    }

    /// Validates a declared sink, and returns what [`Self::put`] must get, or `None` if the entry `before` is the same.
    /// The field [`SinkDefinition::after`] is ignored unless the sink is new.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn plan(
        &self,
        name: &str,
        before: Option<&Bytes>,
        definition: SinkDefinition,
    ) -> Result<Option<SinkDefinition>, InvalidSinkError> {
        let (mut definition, sink) = self.validate_update(before, definition)?;
        definition.after.take_if(|_| before.is_some());
        if SinkEntry::for_update(before, definition.clone(), 0, &self.cipher).is_none() {
            return Ok(None);
        }
        self.factory.prepare(name, &sink)?;
        Ok(Some(definition))
    }

    /// Returns whether the sink exists with this definition.
    pub fn is_stored(&self, name: &str, definition: SinkDefinition) -> bool {
        let stored = self.cluster().roster().registry().get(SINKS_SECTION, name).cloned();
        matches!(self.plan(name, stored.as_ref(), definition), Ok(None))
    }

    /// Removes an `after` beyond the last event, as in a copy from another cluster. The sink would skip all events until then.
    async fn discard_future_position(
        &self,
        definition: &mut SinkDefinition,
    ) -> Result<Option<&'static str>, OperationError> {
        let is_future = |after: u64| after > self.cluster().events().last().0;
        if definition.after.is_some_and(is_future) {
            self.cluster().registry().confirm_is_current().await?;
        }
        Ok(definition.after.take_if(|after| is_future(*after)).map(|_| FUTURE_POSITION_WARNING))
    }

    /// Validates `definition` as the replacement of the stored entry `before`. Returns it with the stored secrets in
    /// place of redacted ones, and its parsed form.
    pub(super) fn validate_update(
        &self,
        before: Option<&Bytes>,
        definition: SinkDefinition,
    ) -> Result<(SinkDefinition, Sink), InvalidSinkError> {
        // If the stored secrets cannot be decrypted, the operator must supply all of them again.
        let stored = before.and_then(parse_value::<SinkEntry>);
        let mut definition = match stored.and_then(|entry| self.cipher.decrypt(entry.into_definition()).ok()) {
            Some(previous) => definition.with_secrets_from(previous),
            None => definition,
        };
        // A republished message is no CloudEvent, so the default mode does not apply.
        if definition.mode == SinkOutputMode::default() && Sink::parse_unchecked(&definition).republishes() {
            definition.mode = SinkOutputMode::Raw;
        }
        if let Some((field, _)) = definition.urls_mut().find(|(_, url)| url.expose().ends_with(REDACTED_PLACEHOLDER)) {
            return Err(SinkDefinitionError::PlaceholderInUrl { field }.into());
        }
        definition.check_webhook_has_no_templates()?;
        let sink = Sink::parse(&definition)?;
        SinkEntry::check_type_change(before, sink.kind())?;
        Ok((definition, sink))
    }
}
