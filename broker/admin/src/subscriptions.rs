//! The route that lists and searches the subscriptions of all sessions.

mod other_routes;

use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use rollcall_api::sessions::{ListedSubscription, SubscriptionList};
use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant;
use rollcall_proto::topic::{self, TopicFilter};
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_state::roster::{Roster, RosterSession, SessionFilter};
use rollcall_util::blocking::spawn_blocking;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::cluster::nodes::node_name;
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::paging::{MAX_PAGE_SIZE, PageBytes, decode_cursor, encode_cursor, page_size_or_default};
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};
use crate::sessions::subscription_view;

/// How long a search may run before it returns a short page.
const SEARCH_TIME_BUDGET: Duration = Duration::from_secs(1);
/// The number of sessions that are taken from the roster at a time.
const SESSIONS_PER_STEP: usize = 1_000;
/// Separates the client id from the filter in a cursor. Neither can contain it.
const CURSOR_SEPARATOR: char = '\0';

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSubscriptionsQuery {
    /// Only the subscriptions of the session with this client id.
    clientid: Option<String>,
    /// Only clients of this tenant. The other parameters have full names.
    tenant: Option<String>,
    /// Only filters that contain this.
    search: Option<String>,
    /// Only filters that match this topic: who would get a message on it. Of each shared subscription, one member would.
    /// The list then begins with the sinks, rules, bridges and queues of groups. Permissions to receive are not checked.
    topic: Option<String>,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// A search for one page of subscriptions, in the roster's order of sessions.
struct SubscriptionSearch<'a> {
    roster: &'a Roster,
    query: &'a ListSubscriptionsQuery,
    limit: usize,
    page: SubscriptionList,
    page_bytes: PageBytes,
}

impl SubscriptionSearch<'_> {
    /// Fills the page. A `cursor` is a client id, and the last filter that was listed if the session may have more.
    fn run(mut self, cursor: Option<&str>) -> SubscriptionList {
        // No client id is empty, so such a cursor has the number of the other routes that were listed.
        let listed_routes = cursor.map_or(Some(0), |cursor| cursor.strip_prefix(CURSOR_SEPARATOR)?.parse().ok());
        if let Some(listed_routes) = listed_routes {
            self.add_other_routes(listed_routes);
        }
        let cursor = cursor.filter(|_| listed_routes.is_none());
        let unfinished = cursor.and_then(|cursor| cursor.split_once(CURSOR_SEPARATOR));
        if let Some(client_id) = &self.query.clientid {
            self.add_session_by_id(client_id, unfinished.map_or("", |(_, filter)| filter));
            return self.page;
        }
        if let Some((client_id, filter)) = unfinished {
            self.add_session_by_id(client_id, filter);
        }
        self.add_sessions_after(unfinished.map(|(client_id, _)| client_id).or(cursor));
        self.page
    }

    /// Adds the routes of a topic that lead to no client. If they fill the page, it sets the cursor of the next one.
    fn add_other_routes(&mut self, skipped: usize) {
        if self.query.topic.is_none() || self.query.clientid.is_some() {
            return;
        }
        let routes =
            other_routes::list(self.roster).into_iter().filter(|route| self.matches(&route.subscription.filter));
        self.page.items = routes.skip(skipped).take(self.limit).collect();
        if self.page.items.len() == self.limit {
            self.page.next = Some(encode_cursor(&format!("{CURSOR_SEPARATOR}{}", skipped + self.limit)));
        }
    }

    fn add_sessions_after(&mut self, client_id: Option<&str>) {
        let started_at = Instant::now();
        let mut after = client_id.map(str::to_owned);
        while self.page.next.is_none() {
            let sessions = self.roster.list_sessions(&SessionFilter::default(), after.as_deref(), SESSIONS_PER_STEP);
            for (client_id, session) in sessions.items {
                self.add_session(client_id, session, "");
                if self.page.next.is_some() {
                    return;
                }
            }
            let Some(last_scanned) = sessions.next_cursor else { return };
            if started_at.elapsed() > SEARCH_TIME_BUDGET {
                self.page.next = Some(encode_cursor(&last_scanned));
            }
            after = Some(last_scanned);
        }
    }

    fn add_session_by_id(&mut self, client_id: &str, after_filter: &str) {
        let Ok(client_id) = ClientId::parse(client_id) else { return };
        if let Some(session) = self.roster.sessions().get(client_id).filter(|session| !session.is_internal()) {
            self.add_session(client_id, session, after_filter);
        }
    }

    /// Adds the matching subscriptions after `after_filter`. If one does not fit, it sets the cursor of the next page.
    fn add_session(&mut self, client_id: &str, session: &RosterSession, after_filter: &str) {
        if self.query.tenant.as_deref().is_some_and(|name| tenant::name_in(client_id) != Some(name)) {
            return;
        }
        for (filter, options) in session.subscriptions.iter() {
            if **filter <= *after_filter || !self.matches(filter) {
                continue;
            }
            let fits = self.page.items.len() < self.limit && self.page_bytes.try_add(filter.len());
            if let Some(last) = self.page.items.last().filter(|_| !fits) {
                let cursor = format!("{}{CURSOR_SEPARATOR}{}", last.clientid, last.subscription.filter);
                self.page.next = Some(encode_cursor(&cursor));
                return;
            }
            self.page.items.push(listed_subscription(self.roster, client_id, session, filter, options));
        }
    }

    fn matches(&self, filter: &str) -> bool {
        let matches = if self.roster.has_tenants() { tenant::matches } else { topic::matches };
        let matches_topic = |topic: &str| TopicFilter::parse(filter).is_ok_and(|parsed| matches(parsed.filter, topic));
        self.query.search.as_deref().is_none_or(|part| filter.contains(part))
            && self.query.topic.as_deref().is_none_or(matches_topic)
    }
}

fn listed_subscription(
    roster: &Roster,
    client_id: &str,
    session: &RosterSession,
    filter: &str,
    options: &SubscriptionOptions,
) -> ListedSubscription {
    ListedSubscription {
        clientid: client_id.to_owned(),
        subscription: subscription_view(filter, options),
        group: TopicFilter::parse(filter).ok().and_then(|parsed| parsed.group).map(str::to_owned),
        online: session.owner.is_some(),
        node: session.owner.map(|owner| node_name(roster, owner.node)),
        kind: None,
        name: None,
    }
}

/// Lists the subscriptions of all sessions, online and offline.
#[utoipa::path(
    get, operation_id = "subscriptions", path = "/api/v1/subscriptions", tag = "sessions", params(ListSubscriptionsQuery),
    responses(
        (status = 200, description = "One page of the list", body = SubscriptionList),
        BadRequest, NodeStarting,
    )
)]
pub(super) async fn list_subscriptions(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ListSubscriptionsQuery>,
) -> Result<Json<SubscriptionList>, Problem> {
    let limit = page_size_or_default(query.limit, MAX_PAGE_SIZE)?;
    let cursor = query.cursor.as_deref().map(decode_cursor).transpose()?;
    if let Some(Err(error)) = query.topic.as_deref().map(topic::validate_name) {
        return Err(Problem::bad_request(format!("topic: {error}; use `search` to look for a filter")));
    }
    // Cloning the roster is cheap because the copy shares its pages, so the lock is held only briefly.
    let roster = cluster.get()?.roster().clone();
    let listing = spawn_blocking(move || {
        SubscriptionSearch {
            roster: &roster,
            query: &query,
            limit,
            page: SubscriptionList::default(),
            page_bytes: PageBytes::default(),
        }
        .run(cursor.as_deref())
    });
    listing.await.map(Json).map_err(|cause| Problem::internal(format!("the subscriptions cannot be listed: {cause}")))
}
