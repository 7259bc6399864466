//! The table of resources: the kinds of entries that operators declare.
//!
//! A `PUT`, a dry run and the routes for [documents](crate::document) all work from this table, so a new kind is declared
//! once. `conversions` has the functions that its rows name, with a module for each kind that needs more. `put` stores a
//! single entry, and `ownership` records whose documents declare it. The routes depend on this module, never the reverse.

pub(crate) mod authorities;
pub(crate) mod clients;
mod conversions;
pub(crate) mod limits;
pub(crate) mod ownership;
pub(crate) mod presence_groups;
pub(crate) mod put;
pub(crate) mod receipts;
pub(crate) mod services;
pub(crate) mod shared_groups;
pub(crate) mod sinks;
mod size;
pub(crate) mod tenants;
pub(crate) mod users;

use std::collections::BTreeMap;

use bytes::Bytes;
use rollcall_access::certificate::kept_lists::keep_list;
use rollcall_access::client::{ClientDefinition, client_key};
use rollcall_access::registry::tenant_of_entry;
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{
    BLOCK_RULES_SECTION, BlockRule, CA_CERTIFICATES_SECTION, CLIENT_GROUPS_SECTION, CLIENTS_SECTION, MAX_NAME_CHARS,
    PERMISSION_BINDINGS_SECTION, POLICIES_SECTION, Policy, TOPIC_SPACES_SECTION, USERS_SECTION,
};
use rollcall_api::cluster::ConnectionLimitsBody;
use rollcall_api::messages::ReceiptSettings;
use rollcall_api::shared_groups::SharedGroupDeclaration;
use rollcall_api::tenants::TenantDefinition;
use rollcall_api::users::SetUserRequest;
use rollcall_schema::roster::SetRegistryEntry;
use rollcall_sinks::SINKS_SECTION;
use rollcall_sinks::definition::SinkDefinition;
use rollcall_state::receipts::{RECEIPT_TOPICS_ENTRY, RECEIPTS_SECTION};
use rollcall_state::roster::Roster;
use rollcall_state::roster::presence::PRESENCE_GROUPS_SECTION;
use rollcall_state::shared_group::SHARED_GROUPS_SECTION;
use rollcall_state::tenants::TENANTS_SECTION;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::problem::Problem;
use crate::registry::validate_entry_name;

use clients::validate_client_name;
use conversions::{AuthorityDefinition, build_checked};
use presence_groups::{MAX_GROUPS, PresenceGroupDefinition};
use services::ResourceServices;
use shared_groups::MAX_DECLARED_GROUPS;
use users::users_file_warning;

/// The key under which a document has the sinks of the type `bridge`.
pub(crate) const BRIDGES_KEY: &str = "bridges";

/// The value to store, or `None` to keep the stored one.
pub(crate) type BuildResult = Result<Option<Bytes>, Problem>;

/// What a definition is validated against.
#[derive(Clone, Copy)]
pub(crate) struct EntryContext<'a> {
    pub services: &'a ResourceServices,
    /// For a document, this has its changes to all earlier kinds.
    pub roster: &'a Roster,
    pub name: &'a str,
    pub stored: Option<&'a Bytes>,
    /// The fields whose values were read from a variable or a file.
    pub referenced_fields: &'a [&'a str],
}

/// How the value of an entry is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    /// As it is.
    Plain,
    /// With a lifecycle event. Removing it ends the client's sessions.
    Client,
    /// By the sinks' manager, which encrypts its secrets. Removing it deletes its queue.
    Sink,
    /// Outside the registry: see [`limits`].
    Limit,
}

/// What a document does with a field that is null or empty. A template whose variable is missing produces those.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlankValue {
    /// It has a meaning of its own.
    Meaningful,
    /// It stands for the default, which gives nobody access. The report warns.
    Default,
    Refused,
}

/// One kind of entry: where it is stored, and how it is validated and shown.
pub(crate) struct Resource {
    /// The top-level key in a document.
    pub key: &'static str,
    pub section: &'static str,
    pub storage: Storage,
    /// Whether the entries are the fields of one group of settings, instead of objects that users name.
    pub is_settings: bool,
    pub max_entries: usize,
    /// Returns the name in the registry, given the name and the definition that an operator has written.
    pub registry_name: fn(&str, &Value) -> Result<String, Problem>,
    /// Returns the name to show, given the name in the registry and the stored value.
    pub display_name: fn(&str, &Bytes) -> String,
    /// Returns the definition of a stored value, without its state and with its secrets redacted.
    pub read: fn(&ResourceServices, &Bytes) -> Option<Value>,
    /// Validates a definition, and returns the value to store. It may block.
    pub build: fn(EntryContext<'_>, Value) -> BuildResult,
    /// Whether `build` is slow, and does not read the roster. Its result is then reused while the stored value stays.
    pub is_build_cached: bool,
    /// Returns whether a value needs tenants to be switched on.
    pub uses_tenants: fn(&Bytes) -> bool,
    /// Returns the likely mistakes of a valid, redacted definition.
    pub warnings: fn(EntryContext<'_>, &Value) -> Vec<String>,
    /// Refuses, in a document only, what a `PUT` has always accepted.
    pub check_declared: fn(EntryContext<'_>, &Value) -> Result<(), Problem>,
    /// Decides about a blank field of a definition.
    pub blank_value: fn(field: &str, definition: &Value) -> BlankValue,
    /// The fields that can have a secret, and so a reference to one.
    pub secret_fields: &'static [&'static str],
    /// The fields that keep their value if a document leaves them out.
    pub kept_fields: &'static [&'static str],
    /// Returns whether the definition with this name is a list, and its entry has the items of all its owners.
    pub is_union: fn(&str) -> bool,
    /// Returns the further writes of an entry's removal, such as one that keeps a part of its value.
    pub writes_for_removal: fn(name: &str, &Bytes) -> Vec<SetRegistryEntry>,
    /// Returns the JSON Schema of a definition, and adds those that it refers to.
    pub schema: fn(&mut BTreeMap<String, Value>) -> Value,
}

impl Resource {
    /// Describes a kind whose stored value is its definition.
    const fn plain<T: Serialize + DeserializeOwned + ToSchema>(
        key: &'static str,
        section: &'static str,
        build: fn(EntryContext<'_>, Value) -> BuildResult,
    ) -> Self {
        Resource::new::<T>(key, section, conversions::read_plain::<T>, build)
    }

    const fn new<T: ToSchema>(
        key: &'static str,
        section: &'static str,
        read: fn(&ResourceServices, &Bytes) -> Option<Value>,
        build: fn(EntryContext<'_>, Value) -> BuildResult,
    ) -> Self {
        Resource {
            key,
            section,
            storage: Storage::Plain,
            is_settings: false,
            max_entries: usize::MAX,
            registry_name: |name, _| Ok(name.to_owned()),
            display_name: |name, _| name.to_owned(),
            read,
            build,
            is_build_cached: false,
            uses_tenants: |_| false,
            warnings: |_, _| Vec::new(),
            check_declared: |_, _| Ok(()),
            blank_value: |_, _| BlankValue::Refused,
            secret_fields: &[],
            kept_fields: &[],
            is_union: |_| false,
            writes_for_removal: |_, _| Vec::new(),
            schema: schema_of::<T>,
        }
    }

    /// Validates the name of an entry, and returns its name in the registry.
    pub fn check_name(&self, name: &str, definition: &Value) -> Result<String, Problem> {
        // First, because it may have a lower limit.
        let registry_name = (self.registry_name)(name, definition)?;
        validate_entry_name(name, MAX_NAME_CHARS)?;
        if name.is_empty() {
            return Err(Problem::invalid("the name is empty"));
        }
        Ok(registry_name)
    }

    /// Returns whether `built`, which replaces the stored value and reads as `redacted`, has a secret that is new.
    pub fn has_new_secret(&self, context: EntryContext<'_>, built: &Bytes, redacted: &Value) -> bool {
        // The redacted definition gives the same value, unless a secret is new.
        !self.secret_fields.is_empty() && (self.build)(context, redacted.clone()).ok().flatten().as_ref() != Some(built)
    }

    /// Returns whether `roster` has more than `count` entries of this kind, if their number is limited.
    pub fn has_more_entries_than(&self, roster: &Roster, count: usize) -> bool {
        self.max_entries < usize::MAX && roster.registry().entries(self.section, None).nth(count).is_some()
    }

    /// Returns the top-level keys under which a document may have entries of this kind.
    pub fn keys(&self) -> impl Iterator<Item = &'static str> + use<> {
        [self.key].into_iter().chain((self.storage == Storage::Sink).then_some(BRIDGES_KEY))
    }

    /// Returns the one of them that is right for a definition.
    pub fn key_of(&self, definition: &Value) -> &'static str {
        if self.storage == Storage::Sink && definition["type"] == "bridge" { BRIDGES_KEY } else { self.key }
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
pub(crate) static ALL_RESOURCES: [&Resource; 14] = [
    &TENANT_RESOURCE,
    &POLICY_RESOURCE,
    &BLOCK_RULES,
    &CLIENT_GROUPS,
    &TOPIC_SPACES,
    &PERMISSION_BINDINGS,
    &AUTHORITY_RESOURCE,
    &CLIENT_RESOURCE,
    &USER_RESOURCE,
    &PRESENCE_GROUPS,
    &SHARED_GROUPS,
    &SINK_RESOURCE,
    &RECEIPT_RESOURCE,
    &LIMIT_RESOURCE,
];

pub(crate) static TENANT_RESOURCE: Resource = Resource {
    registry_name: |name, _| tenants::validate_entry_name(name).map(|()| name.to_owned()),
    uses_tenants: |_| true,
    blank_value: |_, _| BlankValue::Default,
    ..Resource::new::<TenantDefinition>("tenants", TENANTS_SECTION, conversions::read_tenant, conversions::build_tenant)
};

pub(crate) static POLICY_RESOURCE: Resource = Resource {
    uses_tenants: |value| tenant_of_entry(value).is_some(),
    warnings: conversions::warn_about_policy,
    blank_value: |field, policy| match field {
        "resources" if policy["actions"] == json!(["connect"]) => BlankValue::Meaningful,
        // Every other condition matches everything if it is missing.
        _ => BlankValue::Refused,
    },
    ..Resource::plain::<Policy>("policies", POLICIES_SECTION, |_, value| build_checked(value, Policy::check_effective))
};

pub(crate) static BLOCK_RULES: Resource = Resource {
    uses_tenants: |value| tenant_of_entry(value).is_some(),
    warnings: |_, rule| Vec::from_iter(conversions::describe_expiry_in_seconds(rule)),
    check_declared: conversions::check_expiry,
    // A rule needs exactly one criterion, so the others can only be null. An empty one would block nobody.
    blank_value: |field, rule| {
        if rule[field].is_null() && field != "tenant" { BlankValue::Default } else { BlankValue::Refused }
    },
    ..Resource::plain::<BlockRule>("block_rules", BLOCK_RULES_SECTION, |_, rule| build_checked(rule, BlockRule::check))
};

pub(crate) static CLIENT_GROUPS: Resource =
    Resource::plain::<ClientGroup>("client_groups", CLIENT_GROUPS_SECTION, |_, value| {
        build_checked(value, ClientGroup::check)
    });

pub(crate) static TOPIC_SPACES: Resource =
    Resource::plain::<TopicSpace>("topic_spaces", TOPIC_SPACES_SECTION, |_, value| {
        build_checked(value, TopicSpace::check)
    });

pub(crate) static PERMISSION_BINDINGS: Resource = Resource {
    // Its group and its topic space may be created later.
    warnings: conversions::warn_about_missing_references,
    ..Resource::plain::<PermissionBinding>(
        "permission_bindings",
        PERMISSION_BINDINGS_SECTION,
        conversions::build_binding,
    )
};

pub(crate) static AUTHORITY_RESOURCE: Resource = Resource {
    registry_name: conversions::serial_number_of_authority,
    // Neither leaving the list out nor adding the authority again must let revoked devices in.
    kept_fields: &["crl"],
    writes_for_removal: |_, authority| Vec::from_iter(keep_list(authority)),
    ..Resource::new::<AuthorityDefinition>(
        "authorities",
        CA_CERTIFICATES_SECTION,
        conversions::read_authority,
        conversions::build_authority,
    )
};

pub(crate) static CLIENT_RESOURCE: Resource = Resource {
    storage: Storage::Client,
    registry_name: |name, _| validate_client_name(name).map(|()| client_key(name)),
    display_name: conversions::name_of_client,
    warnings: |context, _| Vec::from_iter(conversions::describe_other_spelling(context)),
    check_declared: |context, _| {
        conversions::describe_other_spelling(context).map(Problem::invalid).map_or(Ok(()), Err)
    },
    blank_value: |field, _| if field == "attributes" { BlankValue::Meaningful } else { BlankValue::Refused },
    ..Resource::new::<ClientDefinition>("clients", CLIENTS_SECTION, conversions::read_client, conversions::build_client)
};

pub(crate) static USER_RESOURCE: Resource = Resource {
    is_build_cached: true,
    kept_fields: &["tenant"],
    writes_for_removal: users::writes_for_removed_user,
    uses_tenants: |value| tenant_of_entry(value).is_some(),
    warnings: |context, _| Vec::from_iter(users_file_warning(&context.services.access, context.name)),
    blank_value: conversions::blank_value_of_user,
    secret_fields: &["password", "password_hash"],
    ..Resource::new::<SetUserRequest>("users", USERS_SECTION, conversions::read_user, conversions::build_user)
};

pub(crate) static PRESENCE_GROUPS: Resource = Resource {
    max_entries: MAX_GROUPS,
    warnings: conversions::warn_about_missing_references,
    blank_value: |field, _| match field {
        "grace" | "max_connections" | "publish_rate" => BlankValue::Default,
        _ => BlankValue::Refused,
    },
    ..Resource::new::<PresenceGroupDefinition>(
        "presence_groups",
        PRESENCE_GROUPS_SECTION,
        conversions::read_presence_group,
        conversions::build_presence_group,
    )
};

pub(crate) static SHARED_GROUPS: Resource = Resource {
    max_entries: MAX_DECLARED_GROUPS,
    uses_tenants: |value| tenant_of_entry(value).is_some(),
    registry_name: shared_groups::registry_name,
    blank_value: |field, _| if field == "tenant" { BlankValue::Refused } else { BlankValue::Default },
    ..Resource::new::<SharedGroupDeclaration>(
        "shared_groups",
        SHARED_GROUPS_SECTION,
        conversions::read_shared_group,
        conversions::build_shared_group,
    )
};

pub(crate) static SINK_RESOURCE: Resource = Resource {
    storage: Storage::Sink,
    blank_value: conversions::blank_value_of_sink,
    secret_fields: &["url", "token_url", "secret", "cert_key", "headers"],
    kept_fields: &["secret", "cert_key", "headers"],
    ..Resource::new::<SinkDefinition>("sinks", SINKS_SECTION, conversions::read_sink, conversions::build_sink)
};

pub(crate) static RECEIPT_RESOURCE: Resource = Resource {
    is_settings: true,
    is_union: |name| name == RECEIPT_TOPICS_ENTRY,
    ..Resource::new::<ReceiptSettings>(
        "receipts",
        RECEIPTS_SECTION,
        conversions::read_plain::<Value>,
        conversions::build_receipt_setting,
    )
};

pub(crate) static LIMIT_RESOURCE: Resource = Resource {
    storage: Storage::Limit,
    is_settings: true,
    ..Resource::new::<ConnectionLimitsBody>(
        "limits",
        limits::LIMITS_SECTION,
        conversions::read_plain::<Option<u64>>,
        limits::build_limit,
    )
};
