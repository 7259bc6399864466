//! What routing must know about tenants: the quota on their queues, and who can get their direct messages.

use std::time::Duration;

use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::tenant::{self, TENANT_PREFIX};
use rollcall_schema::roster::TenantQuota;
use rollcall_state::tenants::{TENANTS_SECTION, quota_name};

use super::Router;

/// The minimum time between two log lines about reached quotas.
const QUOTA_LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Router {
    pub fn has_tenants(&self) -> bool {
        self.cluster.has_tenants()
    }

    /// Returns how many of its tenant's queues would get a copy of a message.
    pub(super) fn count_tenant_copies(&self, message: &Message) -> u64 {
        let routes = self.topic_routes(&message.topic);
        let inboxes = routes.inbox_targets.for_message(message);
        let targets = inboxes.iter().flat_map(|shard| &shard.targets);
        let sessions = targets.filter(|target| tenant::name_in(&target.client_id).is_some()).count();
        (sessions + routes.shared_groups.iter().filter(|group| group.queues_for_tenant(message)).count()) as u64
    }

    /// Returns the full id of the client that a topic addresses. `find` gets the topic, and returns the id, as their tenant sees them.
    pub fn direct_recipient<'a>(
        &self,
        topic: &'a str,
        find: impl FnOnce(&'a str) -> Option<&'a str>,
    ) -> Option<ClientIdBuf> {
        match tenant::split(topic).filter(|_| self.cluster.has_tenants()) {
            Some((name, own_topic)) => Some([TENANT_PREFIX, name, "/", find(own_topic)?].concat()),
            None => find(topic).map(str::to_owned),
        }
        .map(ClientIdBuf::from_validated)
    }

    /// Counts and logs that a quota has refused something.
    pub fn count_quota_refusal(&self, tenant: &str, quota: TenantQuota) {
        // Logins can make up any number of tenants, and each label is a time series.
        let is_declared = self.cluster.roster().registry().get(TENANTS_SECTION, tenant).is_some();
        let quota = quota_name(quota);
        rollcall_telemetry::meters::count_tenant_refusal(if is_declared { tenant } else { "" }, quota);
        if self.quota_warnings.allows(QUOTA_LOG_INTERVAL) {
            tracing::warn!(tenant, quota, "a tenant has reached a quota, and possibly others have too");
        }
    }
}
