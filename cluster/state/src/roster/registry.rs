//! The registry: what operators enter by name, such as users and policies. The roster keeps it for all nodes and does not
//! look into it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::schema::roster::{CertificateRejected, Event, Register, Registered, event, outcome};

use super::effects::{Effects, Entered, Proposer, conflict, done, unknown};
use super::{Roster, level};
use crate::sorted::SortedMap;

/// Between a section and a name: no section has it.
const BETWEEN: char = '/';

fn key_of(section: &str, name: &str) -> String {
    format!("{section}{BETWEEN}{name}")
}

impl Roster {
    pub(super) fn register(
        &mut self,
        proposer: &Proposer,
        register: &Register,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let Register { section, name, value, expected, certificate, peername, client } = register;
        if self.level() < if client.is_some() { level::CLIENTS } else { level::REGISTRY } {
            return unknown();
        }
        if section.is_empty() || section.contains(BETWEEN) {
            return conflict("no section of the registry is called so");
        }
        let key = key_of(section, name);
        if expected.as_ref().is_some_and(|expected| expected.value.as_ref() != self.registry.get(&*key)) {
            return conflict("another has changed it meanwhile: look again");
        }
        let before = match value {
            Some(value) => self.registry.insert(key.into(), value.clone()),
            None => self.registry.remove(&*key),
        };
        if before.as_ref() != value.as_ref() {
            let section = section.as_str().into();
            let name = name.as_str().into();
            effects.registered.push(Entered { section, name, before: before.clone(), after: value.clone() });
            let certificate = certificate.clone().map(event::Body::Certificate);
            if let Some(told) = certificate.or_else(|| client.clone().map(event::Body::Client)) {
                self.emit_entry(proposer, told, peername, effects);
            }
        }
        outcome::Kind::Registered(Registered { existed: before.is_some() })
    }

    pub(super) fn certificate_rejected(
        &mut self,
        proposer: &Proposer,
        rejected: &CertificateRejected,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let Some(certificate) = rejected.certificate.clone().filter(|_| self.level() >= level::REGISTRY) else {
            return unknown();
        };
        self.emit_entry(proposer, event::Body::Certificate(certificate), &rejected.peername, effects);
        done()
    }

    /// It is about no session.
    fn emit_entry(&mut self, proposer: &Proposer, body: event::Body, peername: &str, effects: &mut Effects) {
        let event = Event {
            node_address: proposer.address.clone(),
            node_name: proposer.name.clone(),
            peername: peername.into(),
            body: Some(body),
            ..Event::default()
        };
        self.emit(effects, event);
    }

    /// What the registry would be with this entry, or without it. Only for copies that are looked at: nobody else knows of it.
    pub fn with_entry(mut self, section: &str, name: &str, value: Option<Bytes>) -> Self {
        let key = key_of(section, name);
        match value {
            Some(value) => drop(self.registry.insert(key.into(), value)),
            None => drop(self.registry.remove(&*key)),
        }
        self
    }

    pub fn entry(&self, section: &str, name: &str) -> Option<&Bytes> {
        self.registry.get(&*key_of(section, name))
    }

    /// Those of a section, by name, after `after`.
    pub fn entries<'a>(
        &'a self,
        section: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> + use<'a> {
        let begins = key_of(section, "");
        let start = key_of(section, after.unwrap_or_default());
        let start = if after.is_some() { Bound::Excluded(&*start) } else { Bound::Included(&*start) };
        let rest = self.registry.range_from(start);
        rest.map_while(move |(key, value)| Some((key.strip_prefix(&*begins)?, value)))
    }

    pub(super) fn registry_records(&self) -> impl Iterator<Item = Register> + '_ {
        self.registry.iter().filter_map(|(key, value)| {
            let (section, name) = key.split_once(BETWEEN)?;
            let section = section.into();
            let name = name.into();
            let value = Some(value.clone());
            Some(Register { section, name, value, ..Register::default() })
        })
    }
}

pub(super) fn restore(registry: &mut SortedMap<Arc<str>, Bytes>, record: Register) {
    registry.insert(key_of(&record.section, &record.name).into(), record.value.unwrap_or_default());
}
