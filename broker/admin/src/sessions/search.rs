//! Finds sessions, of which there may be millions.

use std::time::{Duration, Instant};

use rollcall_cluster::Cluster;
use rollcall_state::roster::{SessionFilter, SessionOrder};

use super::SessionView;
use crate::paging::encode_cursor;

/// How long one request may search for matching sessions, if they are not sorted.
const MAX_SEARCH_DURATION: Duration = Duration::from_millis(100);

/// A page that is asked for.
pub(super) struct SessionSearch {
    pub filter: SessionFilter,
    pub order: Option<SessionOrder>,
    pub after: Option<String>,
    pub limit: usize,
}

pub(super) struct SessionSearchPage {
    pub items: Vec<SessionView>,
    /// Where the next page begins.
    pub next: Option<String>,
    pub total: Option<usize>,
    pub seq: u64,
}

impl SessionSearch {
    /// May take a while.
    pub(super) fn run(&self, cluster: &Cluster) -> SessionSearchPage {
        match self.order {
            Some(order) => self.run_sorted(cluster, order),
            None => self.run_unsorted(cluster),
        }
    }

    fn run_sorted(&self, cluster: &Cluster, order: SessionOrder) -> SessionSearchPage {
        // A copy shares everything with the original, which is locked only while it is made.
        let roster = cluster.roster().clone();
        let page = roster.list_sessions_sorted(&self.filter, order, self.after.as_deref(), self.limit);
        SessionSearchPage {
            items: page.items.iter().map(|(id, session)| SessionView::new(&roster, id, session)).collect(),
            next: page.next_cursor.as_deref().map(encode_cursor),
            total: Some(page.total),
            seq: roster.seq().0,
        }
    }

    /// Searches in steps, so that the roster is never locked for long, and ends as soon as the page is full.
    fn run_unsorted(&self, cluster: &Cluster) -> SessionSearchPage {
        let started_at = Instant::now();
        let mut after = self.after.clone();
        let mut found = SessionSearchPage { items: Vec::new(), next: None, total: None, seq: u64::MAX };
        loop {
            let roster = cluster.roster();
            let page = roster.list_sessions(&self.filter, after.as_deref(), self.limit - found.items.len());
            found.items.extend(page.items.iter().map(|(id, session)| SessionView::new(&roster, id, session)));
            // The first step has the oldest `seq`.
            found.seq = found.seq.min(page.seq.0);
            found.next = page.next_cursor.as_deref().map(encode_cursor);
            after = page.next_cursor;
            if after.is_none() || found.items.len() == self.limit || started_at.elapsed() > MAX_SEARCH_DURATION {
                return found;
            }
        }
    }
}
