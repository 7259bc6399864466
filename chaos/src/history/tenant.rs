//! What a run records about tenants (P19).

use super::RunTime;

/// Something that a client of a tenant, or one without a tenant, has observed.
#[derive(Debug, Clone)]
pub enum TenantObservation {
    /// `sender` is the username in an event, and otherwise the payload, in which each client names its tenant.
    Message { receiver: &'static str, topic: String, sender: String },
    /// The client has resumed the session that it last had at `since`.
    Resumed { tenant: &'static str, since: RunTime, at: RunTime, is_present: bool },
    /// The client got a DISCONNECT for a takeover, although none of its earlier attempts to connect can still be pending.
    TakenOver { tenant: &'static str, at: RunTime },
    /// A client without a tenant or a permission has tried to get into a tenant.
    Intrusion { attempt: &'static str, has_succeeded: bool },
}
