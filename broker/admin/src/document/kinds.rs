//! The kinds of entries that a document can have.

use std::collections::BTreeMap;

use bytes::Bytes;
use rollcall_access::client::{ClientDefinition, client_key};
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{
    BLOCK_RULES_SECTION, BlockRule, CA_CERTIFICATES_SECTION, CLIENT_GROUPS_SECTION, CLIENTS_SECTION,
    PERMISSION_BINDINGS_SECTION, POLICIES_SECTION, Policy, TOPIC_SPACES_SECTION, USERS_SECTION,
};
use rollcall_sinks::SINKS_SECTION;
use rollcall_sinks::definition::Sink;
use rollcall_state::receipts::RECEIPTS_SECTION;
use rollcall_state::roster::presence::PRESENCE_GROUPS_SECTION;
use rollcall_state::shared_group::SHARED_GROUPS_SECTION;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::conversions::{self, AuthorityDefinition, BuildResult, EntryContext, LIMITS_SECTION, build_checked};
use crate::cluster::ConnectionLimitsBody;
use crate::presence::groups::{MAX_GROUPS, PresenceGroupDefinition};
use crate::problem::Problem;
use crate::receipts::ReceiptSettings;
use crate::registry::users::SetUserRequest;
use crate::shared_groups::declaration::{MAX_DECLARED_GROUPS, SharedGroupDeclaration};
use crate::state::AdminState;

/// Definitions by kind and name. They are kept as text, which takes a tenth of the memory.
pub(super) type Document = BTreeMap<String, BTreeMap<String, Box<RawValue>>>;

/// The key under which a document has the sinks of the type `bridge`.
pub(super) const BRIDGES_KEY: &str = "bridges";

/// How the entries of one registry section appear in a document.
pub(super) struct EntryKind {
    /// The top-level key in a document.
    pub key: &'static str,
    pub section: &'static str,
    /// Returns the definition of a stored value, without its state and with its secrets redacted.
    pub read: fn(&AdminState, &Bytes) -> Option<Value>,
    /// Validates a definition, and returns the value to store. It may block.
    pub build: fn(EntryContext<'_>, Value) -> BuildResult,
    /// Returns the name in the registry, given the name and the definition in a document.
    pub registry_name: fn(&str, &Value) -> Result<String, Problem>,
    /// The fields that can have a secret, and so a reference to one.
    pub secret_fields: &'static [&'static str],
    /// The fields that keep their value if a definition leaves them out.
    pub kept_fields: &'static [&'static str],
    pub max_entries: usize,
    /// Returns the JSON Schema of a definition, and adds those that it refers to.
    pub schema: fn(&mut BTreeMap<String, Value>) -> Value,
}

impl EntryKind {
    /// Describes a kind whose stored value is its definition.
    const fn plain<T: Serialize + DeserializeOwned + ToSchema>(
        key: &'static str,
        section: &'static str,
        build: fn(EntryContext<'_>, Value) -> BuildResult,
    ) -> Self {
        EntryKind::new::<T>(key, section, conversions::read_plain::<T>, build)
    }

    const fn new<T: ToSchema>(
        key: &'static str,
        section: &'static str,
        read: fn(&AdminState, &Bytes) -> Option<Value>,
        build: fn(EntryContext<'_>, Value) -> BuildResult,
    ) -> Self {
        EntryKind {
            key,
            section,
            read,
            build,
            registry_name: |name, _| Ok(name.to_owned()),
            secret_fields: &[],
            kept_fields: &[],
            max_entries: usize::MAX,
            schema: schema_of::<T>,
        }
    }

    /// Returns whether the entries are the fields of one group of settings, instead of objects that users name.
    pub fn is_settings(&self) -> bool {
        [LIMITS_SECTION, RECEIPTS_SECTION].contains(&self.section)
    }

    /// Returns the top-level keys under which a document may have entries of this kind.
    pub fn keys(&self) -> impl Iterator<Item = &'static str> + use<> {
        [self.key].into_iter().chain((self.section == SINKS_SECTION).then_some(BRIDGES_KEY))
    }

    /// Returns the one of them that is right for a definition.
    pub fn key_of(&self, definition: &Value) -> &'static str {
        if self.section == SINKS_SECTION && definition["type"] == "bridge" { BRIDGES_KEY } else { self.key }
    }
}

fn schema_of<T: ToSchema>(components: &mut BTreeMap<String, Value>) -> Value {
    let mut referenced = Vec::new();
    T::schemas(&mut referenced);
    components.extend(referenced.into_iter().map(|(name, schema)| (name, json!(schema))));
    json!(T::schema())
}

/// A definition may refer to the kinds before its own. Rules come first, so that a node invalidates its compiled rules
/// before it works through thousands of changed users.
pub(super) static ENTRY_KINDS: [EntryKind; 13] = [
    EntryKind::plain::<Policy>("policies", POLICIES_SECTION, |_, value| build_checked(value, Policy::check_effective)),
    EntryKind::plain::<BlockRule>("block_rules", BLOCK_RULES_SECTION, |_, value| {
        build_checked(value, BlockRule::check)
    }),
    EntryKind::plain::<ClientGroup>("client_groups", CLIENT_GROUPS_SECTION, |_, value| {
        build_checked(value, ClientGroup::check)
    }),
    EntryKind::plain::<TopicSpace>("topic_spaces", TOPIC_SPACES_SECTION, |_, value| {
        build_checked(value, TopicSpace::check)
    }),
    EntryKind::plain::<PermissionBinding>(
        "permission_bindings",
        PERMISSION_BINDINGS_SECTION,
        conversions::build_binding,
    ),
    EntryKind {
        registry_name: conversions::serial_number_of_authority,
        // Leaving the list out must not let revoked devices in again.
        kept_fields: &["crl"],
        ..EntryKind::new::<AuthorityDefinition>(
            "authorities",
            CA_CERTIFICATES_SECTION,
            conversions::read_authority,
            conversions::build_authority,
        )
    },
    EntryKind {
        registry_name: |name, _| Ok(client_key(name)),
        ..EntryKind::new::<ClientDefinition>(
            "clients",
            CLIENTS_SECTION,
            conversions::read_client,
            conversions::build_client,
        )
    },
    EntryKind {
        secret_fields: &["password", "password_hash"],
        ..EntryKind::new::<SetUserRequest>("users", USERS_SECTION, conversions::read_user, conversions::build_user)
    },
    EntryKind {
        max_entries: MAX_GROUPS,
        ..EntryKind::new::<PresenceGroupDefinition>(
            "presence_groups",
            PRESENCE_GROUPS_SECTION,
            conversions::read_presence_group,
            conversions::build_presence_group,
        )
    },
    EntryKind {
        max_entries: MAX_DECLARED_GROUPS,
        ..EntryKind::new::<SharedGroupDeclaration>(
            "shared_groups",
            SHARED_GROUPS_SECTION,
            conversions::read_shared_group,
            conversions::build_shared_group,
        )
    },
    EntryKind {
        secret_fields: &["url", "token_url", "secret", "cert_key", "headers"],
        kept_fields: &["secret", "cert_key", "headers"],
        ..EntryKind::new::<Sink>("sinks", SINKS_SECTION, conversions::read_sink, conversions::build_sink)
    },
    EntryKind::new::<ReceiptSettings>(
        "receipts",
        RECEIPTS_SECTION,
        conversions::read_plain::<Vec<String>>,
        conversions::build_receipt_topics,
    ),
    EntryKind::new::<ConnectionLimitsBody>(
        "limits",
        LIMITS_SECTION,
        conversions::read_plain::<Option<u64>>,
        conversions::build_limit,
    ),
];
