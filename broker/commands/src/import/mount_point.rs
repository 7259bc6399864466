//! Translates the mount points of Mosquitto's and EMQX's listeners into tenants.

use std::fmt::Display;

use rollcall_proto::tenant::Tenant;

use super::plan::ImportPlan;

/// Why a listener with any other mount point is left out.
pub const UNSUPPORTED_REASON: &str = "its mount point is not one level that can be a tenant's name, such as acme/, so its \
    clients would reach the topics of all others: add it yourself, with a tenant";

/// Returns the tenant for a mount point of one fixed level.
pub fn fixed_tenant(mount_point: &str) -> Option<&str> {
    mount_point.strip_suffix('/').filter(|name| Tenant::parse(name).is_ok())
}

/// Sets a listener's `tenant`, and reports what is different then.
pub fn set_tenant(subject: impl Display, listener: &str, tenant: &str, plan: &mut ImportPlan) {
    let difference = format!(
        "other clients find its topics below $tenant/{tenant}/, and need a policy that names that. Its client ids are \
         separate too, and its imported sessions and retained messages stay outside the tenant"
    );
    plan.set_with_difference(subject, &format!("listeners.{listener}.tenant"), tenant, &difference);
}
