//! Writes the registry as a document.

use rollcall_access::client::ClientEntry;
use rollcall_access::{Account, CLIENTS_SECTION, USERS_SECTION};
use rollcall_state::roster::Roster;
use serde_json::Value;
use serde_json::value::to_raw_value;

use super::kinds::{Document, ENTRY_KINDS};
use super::secrets::insert_references;
use crate::problem::Problem;
use crate::registry::decode_entry;
use crate::state::AdminState;

pub(super) fn export(state: &AdminState, roster: &Roster, with_hashes: bool) -> Result<Document, Problem> {
    let mut document = Document::new();
    for kind in &ENTRY_KINDS {
        for (name, stored) in roster.registry_entries(kind.section, None) {
            let unreadable = || Problem::internal(format!("{}: {name} cannot be read: enter it again", kind.key));
            let mut definition = (kind.read)(state, stored).ok_or_else(unreadable)?;
            if definition.is_null() {
                continue;
            }
            insert_references(kind, name, &mut definition);
            if with_hashes && kind.section == USERS_SECTION {
                insert_hash(&mut definition, &decode_entry(name, stored)?);
            }
            // The registry has the name of a client in lowercase.
            let name = if kind.section == CLIENTS_SECTION {
                decode_entry::<ClientEntry>(name, stored)?.name
            } else {
                name.to_owned()
            };
            let entries = document.entry(kind.key_of(&definition).to_owned()).or_default();
            entries.insert(name, to_raw_value(&definition).map_err(Problem::internal)?);
        }
    }
    Ok(document)
}

/// Replaces the reference to a password by its hash, except for SCRAM, which needs the password itself.
fn insert_hash(definition: &mut Value, account: &Account) {
    if let Some(fields) = definition.as_object_mut().filter(|_| !account.has_scram()) {
        fields.shift_remove("password");
        fields.shift_insert(0, "password_hash".to_owned(), account.password_hash().into());
    }
}
