//! Searches the roster for one page of sessions, of which there may be millions.

use std::time::{Duration, Instant};

use rollcall_api::sessions::SessionView;
use rollcall_cluster::Cluster;
use rollcall_state::roster::{SessionFilter, SessionOrder};

use crate::paging::{PageBytes, encode_cursor};
use crate::sessions::session_view;

/// How long an unsorted search for sessions may run before it returns a short page.
const UNSORTED_SEARCH_TIME_BUDGET: Duration = Duration::from_millis(100);

/// A search for one page of MQTT sessions: its filter, sort order, cursor and page size.
pub(super) struct SessionSearch {
    pub filter: SessionFilter,
    pub order: Option<SessionOrder>,
    pub after: Option<String>,
    pub limit: usize,
}

/// One page of matching sessions.
pub(super) struct SessionSearchPage {
    pub items: Vec<SessionView>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The number of matches on all pages. Only a sorted search counts them.
    pub total: Option<usize>,
    /// The `seq` of the last event before the search started.
    pub seq: u64,
}

impl SessionSearch {
    /// Returns one page of matching sessions from this node's copy of the roster. It may take long, so call it on a
    /// blocking thread.
    pub(super) fn find_page_in_local_roster(&self, cluster: &Cluster) -> SessionSearchPage {
        match self.order {
            Some(order) => self.sorted_page_from_local_roster(cluster, order),
            None => self.unsorted_page_from_local_roster(cluster),
        }
    }

    fn sorted_page_from_local_roster(&self, cluster: &Cluster, order: SessionOrder) -> SessionSearchPage {
        // Cloning the roster is cheap because the copy shares its pages, so the lock is held only briefly.
        let roster = cluster.roster().clone();
        let list = |limit| roster.list_sessions_sorted(&self.filter, order, self.after.as_deref(), limit);
        let mut page = list(self.limit);
        let mut page_bytes = PageBytes::default();
        let fitting = page.items.iter().take_while(|(id, session)| page_bytes.try_add(session.name_bytes(id) as usize));
        let count = fitting.count();
        if count < page.items.len() {
            page = list(count);
        }
        SessionSearchPage {
            items: page.items.iter().map(|(id, session)| session_view(&roster, id, session)).collect(),
            next: page.next_cursor.as_deref().map(encode_cursor),
            total: Some(page.total),
            seq: roster.seq().0,
        }
    }

    /// Collects one unsorted page of matching sessions from the local roster. It scans in steps, so that the roster is
    /// never locked for long, and stops when the page is full or time is up.
    fn unsorted_page_from_local_roster(&self, cluster: &Cluster) -> SessionSearchPage {
        let started_at = Instant::now();
        let mut after = self.after.clone();
        let mut found = SessionSearchPage { items: Vec::new(), next: None, total: None, seq: u64::MAX };
        let mut page_bytes = PageBytes::default();
        loop {
            let roster = cluster.roster();
            let page = roster.list_sessions(&self.filter, after.as_deref(), self.limit - found.items.len());
            let fitting =
                page.items.iter().take_while(|(id, session)| page_bytes.try_add(session.name_bytes(id) as usize));
            found.items.extend(fitting.map(|(id, session)| session_view(&roster, id, session)));
            // Keep the `seq` of the first step, which is the lowest.
            found.seq = found.seq.min(page.seq.0);
            if page_bytes.is_full() {
                found.next = found.items.last().map(|last| encode_cursor(&last.clientid));
                return found;
            }
            found.next = page.next_cursor.as_deref().map(encode_cursor);
            after = page.next_cursor;
            if after.is_none() || found.items.len() == self.limit || started_at.elapsed() > UNSORTED_SEARCH_TIME_BUDGET
            {
                return found;
            }
        }
    }
}
