//! Filtered, paginated listing of sessions in the roster's internal order.

use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant::Tenant;
use rollcall_schema::ids::{LogTime, NodeId, Seq};

use super::Roster;
use super::session::RosterSession;

/// The criteria for listing sessions. A session must meet all that are set, and internal sessions never match.
#[derive(Debug, Clone, Default)]
pub struct SessionFilter {
    pub tenant: Option<Tenant>,
    pub client_id_prefix: Option<String>,
    pub client_id_contains: Option<String>,
    pub username_contains: Option<String>,
    /// A substring of the client's address.
    pub address_contains: Option<String>,
    /// A substring of the client id, the username or the address.
    pub any_contains: Option<String>,
    /// Only sessions that are connected to this node.
    pub node: Option<NodeId>,
    pub online: Option<bool>,
    /// Only sessions that have been offline since this time or longer.
    pub offline_since: Option<LogTime>,
}

/// One page of sessions, as of the event `seq`.
#[derive(Debug)]
pub struct SessionPage<'a> {
    /// The sessions with their client ids.
    pub items: Vec<(&'a ClientId, &'a RosterSession)>,
    /// The cursor to pass as `after` for the next page. `None` on the last page.
    pub next_cursor: Option<String>,
    pub seq: Seq,
}

/// The maximum number of sessions examined for one page, so that a filter with few matches cannot block the roster for
/// long.
const MAX_SESSIONS_SCANNED: usize = 20_000;

impl Roster {
    /// Returns up to `limit` matching sessions after the client id `after`, in the roster's internal order.
    ///
    /// A page may be short, or empty, even though more pages follow.
    pub fn list_sessions(&self, filter: &SessionFilter, after: Option<&str>, limit: usize) -> SessionPage<'_> {
        let mut page = SessionPage { items: Vec::new(), next_cursor: None, seq: self.seq };
        let mut last = None;
        for (scanned, entry) in self.sessions.entries().iter_after(after).enumerate() {
            let client_id = &*entry.key;
            let session = &entry.value;
            if page.items.len() == limit || scanned == MAX_SESSIONS_SCANNED {
                page.next_cursor = last;
                break;
            }
            last = Some(client_id.to_string());
            if filter.matches(client_id, session) {
                page.items.push((client_id, session));
            }
        }
        page
    }
}

impl SessionFilter {
    pub(super) fn matches(&self, client_id: &ClientId, session: &RosterSession) -> bool {
        let contains = |text: &str, part: &Option<String>| part.as_deref().is_none_or(|part| text.contains(part));
        !session.is_internal()
            && self.tenant.as_ref().is_none_or(|tenant| client_id.starts_with(tenant.prefix()))
            && self.client_id_prefix.as_deref().is_none_or(|prefix| client_id.starts_with(prefix))
            && contains(client_id, &self.client_id_contains)
            && (self.username_contains.is_none()
                || session.peer.username().is_some_and(|name| contains(name, &self.username_contains)))
            && contains(session.peer.peername(), &self.address_contains)
            && self.any_field_contains(client_id, session)
            && self.node.is_none_or(|node| session.owner.is_some_and(|owner| owner.node == node))
            && self.online.is_none_or(|online| session.owner.is_some() == online)
            && self.offline_since.is_none_or(|time| session.is_offline_since(time))
    }

    fn any_field_contains(&self, client_id: &ClientId, session: &RosterSession) -> bool {
        let Some(part) = self.any_contains.as_deref() else { return true };
        client_id.contains(part)
            || session.peer.peername().contains(part)
            || session.peer.username().is_some_and(|name| name.contains(part))
    }
}
