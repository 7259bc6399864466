//! Reading the sessions page by page.

use rollcall_proto::ids::{LogTime, NodeId, Seq};

use super::Roster;
use super::session::RosterSession;

/// Which sessions to list; `None` does not restrict.
#[derive(Debug, Clone, Default)]
pub struct SessionFilter {
    pub client_id_prefix: Option<String>,
    /// What a client id has in it.
    pub client_id_contains: Option<String>,
    /// What a username has in it.
    pub username_contains: Option<String>,
    /// What the client's address has in it.
    pub address_contains: Option<String>,
    /// What a client id, a username or an address has in it.
    pub any_contains: Option<String>,
    pub node: Option<NodeId>,
    pub online: Option<bool>,
}

/// One page of sessions, true at `seq`.
#[derive(Debug)]
pub struct SessionPage<'a> {
    pub items: Vec<(&'a str, &'a RosterSession)>,
    /// Give it back as `after` to go on; `None` at the end.
    pub next_cursor: Option<String>,
    pub seq: Seq,
}

/// Sessions looked at for one page, so that a filter that matches nothing cannot hold the roster for long.
const MAX_SESSIONS_SCANNED: usize = 20_000;

impl Roster {
    /// Sessions after `after` in the roster's own order, at most `limit` of them.
    pub fn list_sessions(&self, filter: &SessionFilter, after: Option<&str>, limit: usize) -> SessionPage<'_> {
        let mut page = SessionPage { items: Vec::new(), next_cursor: None, seq: self.seq };
        let mut last = None;
        for (scanned, entry) in self.sessions.iter_after(after).enumerate() {
            let client_id = &*entry.key;
            let session = &entry.value;
            if page.items.len() == limit || scanned == MAX_SESSIONS_SCANNED {
                page.next_cursor = last;
                break;
            }
            last = Some(client_id.to_owned());
            if filter.matches(client_id, session) {
                page.items.push((client_id, session));
            }
        }
        page
    }

    /// Client ids of offline sessions in these pages of the roster whose expiry has passed at `now`.
    pub fn expired_sessions(&self, pages: std::ops::Range<usize>, now: LogTime, limit: usize) -> Vec<String> {
        pages
            .flat_map(|number| self.sessions.page(number))
            .filter(|entry| entry.value.is_expired(now))
            .take(limit)
            .map(|entry| entry.key.to_string())
            .collect()
    }
}

impl SessionFilter {
    pub(super) fn matches(&self, client_id: &str, session: &RosterSession) -> bool {
        let contains = |text: &str, part: &Option<String>| part.as_deref().is_none_or(|part| text.contains(part));
        !session.is_internal()
            && self.client_id_prefix.as_deref().is_none_or(|prefix| client_id.starts_with(prefix))
            && contains(client_id, &self.client_id_contains)
            && (self.username_contains.is_none() || session.peer.username().is_some_and(|name| contains(name, &self.username_contains)))
            && contains(session.peer.peername(), &self.address_contains)
            && self.any_field_contains(client_id, session)
            && self.node.is_none_or(|node| session.owner.is_some_and(|owner| owner.node == node))
            && self.online.is_none_or(|online| session.owner.is_some() == online)
    }

    fn any_field_contains(&self, client_id: &str, session: &RosterSession) -> bool {
        let Some(part) = self.any_contains.as_deref() else { return true };
        client_id.contains(part)
            || session.peer.peername().contains(part)
            || session.peer.username().is_some_and(|name| name.contains(part))
    }
}
