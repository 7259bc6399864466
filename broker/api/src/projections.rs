//! The parts of responses that the commands read, where they cannot parse the type that the node serializes.
//!
//! That type may borrow its data, have private fields, or contain an enum of another crate that a newer node extends.
//! A test checks that the node's type has every field of its projection.
//!
//! The `Raw…` types select parts of a response that `--json` prints unchanged.

use std::collections::BTreeMap;

use rollcall_access::certificate::{CertificateStatus, RegistrationSource};
use rollcall_access::client::ClientState;
use rollcall_access::space::TopicSpacePermission;
use rollcall_access::{PolicyAction, PolicyEffect};
use rollcall_config::{AccessDefault, AuthenticationMethod, ListenerType};
use rollcall_sinks::definition::SinkKind;
use rollcall_sinks::journal::SinkPosition;
use rollcall_sinks::rule::counts::ConditionCounts;
use rollcall_state::shared_group::ShareStrategy;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::OpenEnum;
use crate::audit::Role;
use crate::messages::MessageView;
use crate::ota::UpgradeState;
use crate::shared_groups::SharedGroupMemberView;

#[derive(Debug, Serialize, Deserialize)]
pub struct AccessSettingsSummary {
    pub default: OpenEnum<AccessDefault>,
    pub anonymous: bool,
    pub listeners: Vec<ListenerSummary>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListenerSummary {
    pub name: String,
    pub r#type: OpenEnum<ListenerType>,
    pub bind: String,
    pub anonymous: bool,
    pub default: OpenEnum<AccessDefault>,
    pub authentication: Vec<OpenEnum<AuthenticationMethod>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PolicySummary {
    pub name: String,
    pub priority: u32,
    pub effect: OpenEnum<PolicyEffect>,
    pub actions: Vec<OpenEnum<PolicyAction>>,
    pub resources: Option<Vec<String>>,
    pub username: Option<String>,
    pub client_id: Option<String>,
    pub ip: Option<String>,
    pub qos: Option<Vec<u8>>,
    pub retain: Option<bool>,
    pub tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BlockRuleSummary {
    pub name: String,
    pub client_id: Option<String>,
    pub username: Option<String>,
    pub ip: Option<String>,
    pub expires_at: Option<u64>,
    pub tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RegisteredClientSummary {
    pub name: String,
    pub state: OpenEnum<ClientState>,
    pub attributes: Map<String, Value>,
    pub certificate: Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ClientGroupSummary {
    pub name: String,
    pub query: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TopicSpaceSummary {
    pub name: String,
    pub templates: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PermissionBindingSummary {
    pub name: String,
    pub client_group: String,
    pub topic_space: String,
    pub permission: OpenEnum<TopicSpacePermission>,
}

/// The clients that a change would disconnect.
#[derive(Debug, Serialize, Deserialize)]
pub struct DryRunSummary {
    pub count: u64,
    pub uncertain: u64,
    pub examples: Vec<String>,
    pub estimated: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AuditPageSummary {
    pub items: Vec<AuditEntrySummary>,
    pub missing: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AuditEntrySummary {
    pub time: u64,
    pub user: Option<String>,
    pub role: Option<OpenEnum<Role>>,
    #[serde(rename = "what")]
    pub action: String,
    pub status: Option<u16>,
    pub address: Option<String>,
    pub node: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CaCertificateSummary {
    pub sn: String,
    pub common_name: String,
    pub status: OpenEnum<CertificateStatus>,
    pub automatic_activation: bool,
    pub expires_at: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeviceCertificateSummary {
    pub sn: String,
    pub common_name: String,
    pub status: OpenEnum<CertificateStatus>,
    pub client_id: Option<String>,
    pub ca_sn: String,
    pub source: OpenEnum<RegistrationSource>,
    pub expires_at: u64,
}

/// The outcome of a change whose request has timed out.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeSummary {
    pub detail: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SettingSummary {
    pub key: String,
    pub value: Value,
    pub is_default: bool,
    pub origin: String,
    pub replaced_by: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeviceUpgradeSummary {
    pub device_name: String,
    pub state: OpenEnum<UpgradeState>,
    pub step: Option<i32>,
    pub detail: Option<String>,
}

/// A page of lifecycle events, each as an [`EventSummary`] or as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct EventPage<T> {
    pub items: Vec<T>,
    pub next: Option<String>,
    pub seq: u64,
}

/// A lifecycle event of any kind. Most fields exist only in some kinds.
#[derive(Debug, Serialize, Deserialize)]
pub struct EventSummary {
    pub seq: u64,
    pub event: String,
    pub node: Option<String>,
    pub timestamp: Option<u64>,
    pub disconnected_at: Option<u64>,
    pub clientid: Option<String>,
    pub name: Option<String>,
    pub sn: Option<String>,
    pub reason: Option<String>,
    pub topic: Option<String>,
    pub status: Option<String>,
    pub state: Option<String>,
    pub peername: Option<String>,
    pub detail: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SharedGroupSummary {
    pub name: String,
    pub filter: String,
    pub declared: bool,
    pub strategy: OpenEnum<ShareStrategy>,
    pub members: usize,
    pub online: usize,
    pub queued: Option<u64>,
    pub oldest_age_seconds: Option<u64>,
    pub dead_letters: Option<u64>,
    /// Empty in a list of groups.
    pub sessions: Vec<SharedGroupMemberView>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GroupDeadLetterSummary {
    pub seq: u64,
    pub reason: String,
    pub delivery_count: u32,
    pub given_up_at: u64,
    pub message: Option<MessageView>,
}

/// A sink and its progress.
#[derive(Debug, Serialize, Deserialize)]
pub struct SinkSummary {
    pub name: String,
    pub r#type: OpenEnum<SinkKind>,
    pub url: Option<String>,
    pub topic: Option<String>,
    pub topics: Option<Vec<String>>,
    pub enabled: Option<bool>,
    pub paused: bool,
    pub node: Option<String>,
    pub position: SinkPosition,
    pub lag: u64,
    pub lag_seconds: u64,
    pub waiting: u64,
    pub dead_letters: u64,
    pub last_error: Option<String>,
    pub matches: Option<ConditionCounts>,
}

/// The fields of a sink's definition that say whether it receives anything, and which messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct SinkSelection {
    pub enabled: Option<bool>,
    pub messages: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SinkDeadLetterSummary {
    pub seq: u64,
    pub event: Value,
    pub attempts: u32,
    pub outcome: String,
    pub given_up_at: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SinkCheckSummary {
    pub ok: bool,
    pub verified: Option<bool>,
    pub detail: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SinkTrialSummary {
    pub matched: bool,
    pub error: Option<String>,
    pub topic: Option<String>,
    pub key: Option<String>,
    pub payload: Option<String>,
    pub payload_base64: Option<String>,
    pub columns: BTreeMap<String, Option<String>>,
    pub items: Option<Vec<SinkTrialSummary>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawHealth {
    pub health: Value,
    pub warnings: Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawUpgradeStatus {
    pub level: Value,
    pub upgrade: Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawConnectionCounters {
    pub received: Value,
    pub sent: Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawPresenceCounts {
    pub count: Value,
    pub reasons: Value,
    pub at: Value,
    pub seq: Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawHistoryPage {
    pub intervals: Vec<Value>,
    pub next: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RawSharedGroup {
    #[serde(default)]
    pub declaration: Value,
    /// All other fields, which have the settings that are in effect.
    #[serde(flatten)]
    pub effective: Map<String, Value>,
}

#[cfg(test)]
mod tests;
