//! The commands that change the registry, and so the groups that it defines.

use bytes::Bytes;
use rollcall_schema::roster::{
    CertificateRejected, LifecycleEvent, RegistryTransaction, RegistryUpdated, SetRegistryEntry, lifecycle_event,
    roster_outcome,
};

use super::Roster;
use super::effects::{ProposingNode, RegistryChange, RosterEffects, conflict, done, unknown_command};
use super::registry::CONCURRENT_CHANGE;

impl Roster {
    /// Creates, replaces or removes an entry, optionally by compare-and-swap. Emits the command's event only if the
    /// value changes.
    pub(super) fn set_registry_entry(
        &mut self,
        proposer: &ProposingNode,
        command: &SetRegistryEntry,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let SetRegistryEntry { section, name, value, expected: _, certificate, peername, client } = command;
        if let Some(conflict) = self.registry.conflict_of(command).or_else(|| self.check_tenant_switch(command)) {
            return conflict;
        }
        let before = self.registry.set(section, name, value.clone());
        if before.as_ref() != value.as_ref() {
            let section = section.as_str().into();
            let name = name.as_str().into();
            let change = RegistryChange { section, name, before: before.clone(), after: value.clone() };
            self.presence.update_groups(&change, &self.registry, &self.sessions);
            self.group_queues().update_declared(&change, effects);
            effects.registry_changes.push(change);
            let certificate = certificate.clone().map(lifecycle_event::Body::Certificate);
            if let Some(body) = certificate.or_else(|| client.clone().map(lifecycle_event::Body::Client)) {
                effects.events.push(registry_event(proposer, body, peername));
            }
        }
        roster_outcome::Kind::RegistryUpdated(RegistryUpdated { existed: before.is_some() })
    }

    /// Makes all changes of a transaction, or none.
    pub(super) fn apply_registry_transaction(
        &mut self,
        proposer: &ProposingNode,
        RegistryTransaction { entries, limits }: &RegistryTransaction,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        // Everything is checked before the first change, so no command below can be refused.
        if let Some(conflict) = entries.iter().find_map(|command| self.registry.conflict_of(command)) {
            return conflict;
        }
        if let Some(change) = limits {
            if change.expected != Some(self.limits) {
                return conflict(CONCURRENT_CHANGE);
            }
            self.limits = change.value.unwrap_or_default();
        }
        for command in entries {
            self.set_registry_entry(proposer, command, effects);
        }
        done()
    }

    /// Returns this roster with an entry set or removed, bypassing the log. Use it only on a clone, to preview a
    /// change, or on a backup that is being restored.
    pub fn preview_registry_change(mut self, section: &str, name: &str, value: Option<Bytes>) -> Self {
        self.preview_registry_entry(section, name, value);
        self
    }

    /// Like [`Self::preview_registry_change`], in place.
    pub fn preview_registry_entry(&mut self, section: &str, name: &str, value: Option<Bytes>) {
        self.registry.set(section, name, value);
    }
}

/// Emits the event for a rejected device certificate.
pub(super) fn report_rejected_certificate(
    proposer: &ProposingNode,
    rejected: &CertificateRejected,
    effects: &mut RosterEffects,
) -> roster_outcome::Kind {
    let Some(certificate) = rejected.certificate.clone() else { return unknown_command() };
    effects.events.push(registry_event(proposer, lifecycle_event::Body::Certificate(certificate), &rejected.peername));
    done()
}

/// Builds an event that belongs to no session.
fn registry_event(proposer: &ProposingNode, body: lifecycle_event::Body, peername: &str) -> LifecycleEvent {
    LifecycleEvent {
        node_address: proposer.address.clone(),
        node_name: proposer.name.clone(),
        peername: peername.into(),
        body: Some(body),
        ..LifecycleEvent::default()
    }
}
