//! Finds sessions, of which there may be millions.

use std::time::{Duration, Instant};

use rollcall_cluster::Cluster;
use rollcall_state::roster::{SessionFilter, SessionOrder};

use super::SessionView;
use crate::paging::cursor;

/// How long one request may search for matching sessions, if they are not sorted.
const SEARCH_TIME: Duration = Duration::from_millis(100);

/// A page that is asked for.
pub(super) struct Search {
    pub filter: SessionFilter,
    pub order: Option<SessionOrder>,
    pub after: Option<String>,
    pub limit: usize,
}

pub(super) struct Found {
    pub items: Vec<SessionView>,
    /// Where the next page begins.
    pub next: Option<String>,
    pub total: Option<usize>,
    pub seq: u64,
}

impl Search {
    /// May take a while.
    pub(super) fn run(&self, cluster: &Cluster) -> Found {
        match self.order {
            Some(order) => self.sorted(cluster, order),
            None => self.unsorted(cluster),
        }
    }

    fn sorted(&self, cluster: &Cluster, order: SessionOrder) -> Found {
        // A copy shares everything with the original, which is locked only while it is made.
        let roster = cluster.roster().clone();
        let page = roster.sorted(&self.filter, order, self.after.as_deref(), self.limit);
        Found {
            items: page.items.iter().map(|(id, session)| SessionView::new(&roster, id, session)).collect(),
            next: page.next.as_deref().map(cursor),
            total: Some(page.total),
            seq: roster.seq().0,
        }
    }

    /// Searches in steps, so that the roster is never locked for long, and ends as soon as the page is full.
    fn unsorted(&self, cluster: &Cluster) -> Found {
        let began = Instant::now();
        let mut after = self.after.clone();
        let mut found = Found { items: Vec::new(), next: None, total: None, seq: u64::MAX };
        loop {
            let roster = cluster.roster();
            let page = roster.list(&self.filter, after.as_deref(), self.limit - found.items.len());
            found.items.extend(page.items.iter().map(|(id, session)| SessionView::new(&roster, id, session)));
            // The first step has the oldest `seq`.
            found.seq = found.seq.min(page.seq.0);
            found.next = page.next.as_deref().map(cursor);
            after = page.next;
            if after.is_none() || found.items.len() == self.limit || began.elapsed() > SEARCH_TIME {
                return found;
            }
        }
    }
}
