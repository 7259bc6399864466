//! Runs queries on a limited number of connections, behind a circuit breaker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rollcall_config::database::DatabaseAuthSection;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tracing::Instrument as _;

use super::driver::{BoundQuery, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow, QueryResult};
use crate::authentication::breaker::{CircuitBreaker, MAX_CONSECUTIVE_FAILURES};
use crate::{AuthenticationOutage, LoginError};

/// The maximum number of logins that wait for their first query.
const MAX_WAITING_LOGINS: usize = 50_000;
/// How long a query may wait for its turn. If the database fails, the circuit breaker ends the wait sooner.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(30);
/// A connection that was idle for longer is not reused, because a firewall may have dropped it silently.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);

/// The connections of one node to the database. They are opened on demand.
pub struct DatabasePool {
    breaker: CircuitBreaker,
    /// The status of each query, by its setting. The success of one query does not end the outage of another.
    statuses: Mutex<BTreeMap<&'static str, QueryStatus>>,
    connector: Box<dyn DatabaseConnector>,
    timeout: Duration,
    waiting_permits: Semaphore,
    /// New logins queue here, so that the later queries of a login do not wait behind all of them again.
    admission_permits: Semaphore,
    connection_permits: Arc<Semaphore>,
    idle: Mutex<Vec<IdleConnection>>,
}

#[derive(Default)]
struct QueryStatus {
    /// The number of errors since its last success.
    failures: u32,
    outage: Option<AuthenticationOutage>,
    last_failed_name: Option<String>,
    has_had_rows: bool,
    last_with_rows: Option<BoundQuery>,
}

struct IdleConnection {
    connection: Box<dyn DatabaseConnection>,
    since: Instant,
}

impl DatabasePool {
    pub fn new(connector: Box<dyn DatabaseConnector>, config: &DatabaseAuthSection) -> Arc<Self> {
        Arc::new(DatabasePool {
            breaker: CircuitBreaker::new(config.circuit_breaker_timeout),
            connector,
            timeout: config.timeout,
            statuses: Mutex::default(),
            waiting_permits: Semaphore::new(MAX_WAITING_LOGINS),
            admission_permits: Semaphore::new(config.max_connections),
            connection_permits: Arc::new(Semaphore::new(config.max_connections)),
            idle: Mutex::default(),
        })
    }

    /// Returns the outage, if the database is unavailable or one of the queries keeps failing.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.breaker.outage().or_else(|| self.statuses.lock().values().find_map(|status| status.outage.clone()))
    }

    /// Like [`Self::run`], for the first query of a login.
    pub async fn run_first(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        let _waiting = self.waiting_permits.try_acquire().map_err(|_| self.on_overload())?;
        let _admitted =
            timeout(MAX_QUEUE_TIME, self.admission_permits.acquire()).await.map_err(|_| self.on_overload())?;
        self.run(query, false).await
    }

    fn on_overload(&self) -> LoginError {
        if self.breaker.should_log_client_error() {
            tracing::warn!("refusing clients: {}", LoginError::PoolOverloaded);
        }
        LoginError::PoolOverloaded
    }

    /// Runs a query once a connection is free. For `is_probe`, see [`Self::run_probe`].
    ///
    /// # Errors
    /// Fails if the database is unavailable or overloaded, or the query fails. [`LoginError::RowMissing`] means that
    /// a value does not fit its column.
    async fn run(self: &Arc<Self>, query: BoundQuery, is_probe: bool) -> Result<Vec<DatabaseRow>, LoginError> {
        let Ok(Ok(permit)) = timeout(MAX_QUEUE_TIME, self.connection_permits.clone().acquire_owned()).await else {
            return Err(self.on_overload());
        };
        // Checked after the wait, so that the queue empties at once when the breaker opens.
        if self.breaker.is_open_for(&query.client_name) {
            return Err(LoginError::QueryFailed);
        }
        let pool = self.clone();
        let (reply, response) = oneshot::channel();
        // The caller is cancelled when its client disconnects. That must neither close the connection nor hide a failure.
        let task = async move {
            let _permit = permit;
            let result = pool.execute_in_time(&query).await;
            let result =
                result.or_else(|error| if is_probe && !error.is_outage() { Ok(Vec::new()) } else { Err(error) });
            // After a timeout, the client is refused without waiting for a second one.
            let reply = (!matches!(result, Err(DatabaseError::TimedOut))).then_some(reply);
            let outcome = pool.evaluate(query, result).await;
            if let Some(reply) = reply {
                drop(reply.send(outcome));
            }
        };
        tokio::spawn(task.in_current_span().boxed());
        response.await.unwrap_or(Err(LoginError::QueryFailed))
    }

    /// Like [`Self::run`], for a query about rights. A value that does not fit may hide rows that deny, so it is a failure.
    pub async fn read_rights(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        self.run(query, false)
            .await
            .map_err(|error| if error == LoginError::RowMissing { LoginError::QueryFailed } else { error })
    }

    /// Like [`Self::run`], for a value that the database is expected to reject. That gives no rows.
    pub async fn run_probe(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        self.run(query, true).await
    }

    async fn execute_in_time(&self, query: &BoundQuery) -> QueryResult {
        timeout(self.timeout, self.execute(query)).await.unwrap_or_else(|_| {
            self.idle.lock().clear();
            Err(DatabaseError::TimedOut)
        })
    }

    async fn execute(&self, query: &BoundQuery) -> QueryResult {
        if let Some(connection) = self.take_idle() {
            let result = self.execute_on(connection, query).await;
            // The server or a proxy may have closed the idle connection, which is no failure.
            if !matches!(result, Err(DatabaseError::Unavailable(_))) {
                return result;
            }
        }
        let connection = self.connector.connect().await?;
        self.execute_on(connection, query).await
    }

    async fn execute_on(&self, mut connection: Box<dyn DatabaseConnection>, query: &BoundQuery) -> QueryResult {
        let result = connection.query(query).await;
        if !matches!(result, Err(DatabaseError::Unavailable(_))) {
            self.idle.lock().push(IdleConnection { connection, since: Instant::now() });
        }
        let rows = result?;
        if let Some(row) = rows.first() {
            row.check_columns(query.required_columns)?;
        }
        Ok(rows)
    }

    fn take_idle(&self) -> Option<Box<dyn DatabaseConnection>> {
        let mut idle = self.idle.lock();
        idle.retain(|entry| entry.since.elapsed() < MAX_IDLE_TIME);
        idle.pop().map(|entry| entry.connection)
    }

    /// Records the result of a query, and returns what it means for the login.
    ///
    /// One client's values can make a query fail in any way. So an error counts against the database only if the query
    /// also fails with values that have worked before.
    async fn evaluate(&self, query: BoundQuery, result: QueryResult) -> Result<Vec<DatabaseRow>, LoginError> {
        let error = match result {
            Ok(rows) => {
                self.record_success(query, !rows.is_empty());
                return Ok(rows);
            }
            Err(error) => error,
        };
        let is_working = if error.is_outage() && !self.breaker.opens_at_next_failure() {
            None
        } else {
            self.repeat_last_success(&query).await
        };
        if is_working != Some(true) {
            self.record_failure(&query, &error, is_working == Some(false));
        }
        if self.breaker.should_log_client_error() {
            tracing::warn!(key = query.config_key, %error, works_for_other_clients = is_working, "database query failed");
        }
        let fits_no_key = matches!(error, DatabaseError::Raised(_))
            || (matches!(error, DatabaseError::RejectedValue(_)) && is_working != Some(false));
        Err(if fits_no_key { LoginError::RowMissing } else { LoginError::QueryFailed })
    }

    /// Returns whether a query still works with the values for which it last had rows, or `None` if it never had any.
    async fn repeat_last_success(&self, failed: &BoundQuery) -> Option<bool> {
        let query = self.statuses.lock().get(failed.config_key)?.last_with_rows.clone()?;
        let is_working = query.parameters != failed.parameters && self.execute_in_time(&query).await.is_ok();
        if is_working {
            self.record_success(query, false);
        }
        Some(is_working)
    }

    fn record_success(&self, query: BoundQuery, has_rows: bool) {
        self.breaker.record_success();
        let mut statuses = self.statuses.lock();
        let status = statuses.entry(query.config_key).or_default();
        status.failures = 0;
        status.outage = None;
        status.has_had_rows |= has_rows;
        if has_rows && query.is_repeatable {
            status.last_with_rows = Some(query);
        }
    }

    /// `is_confirmed` means that the query also fails with values that have worked before.
    fn record_failure(&self, query: &BoundQuery, error: &DatabaseError, is_confirmed: bool) {
        let config_key = query.config_key;
        if error.is_outage() {
            if let Some(pause) = self.breaker.record_failure(config_key, &query.client_name, &error.to_string()) {
                tracing::warn!(key = config_key, %error, ?pause, "database keeps failing; opening the circuit breaker");
            }
            return;
        }
        // The database has answered, so no login waits for it, and the circuit breaker stays closed.
        let mut statuses = self.statuses.lock();
        let status = statuses.entry(config_key).or_default();
        // Once the query has worked, the retries of one client prove nothing. Nor does an exception for the earlier values,
        // whose row may have been deleted.
        let is_retry =
            status.last_failed_name.replace(query.client_name.clone()).is_some_and(|last| last == query.client_name);
        if !is_retry || !status.has_had_rows || (is_confirmed && !matches!(error, DatabaseError::Raised(_))) {
            status.failures = status.failures.saturating_add(1);
        }
        let is_invalid = matches!(error, DatabaseError::InvalidQuery(_) | DatabaseError::MissingColumn(_));
        if is_invalid || status.failures >= MAX_CONSECUTIVE_FAILURES {
            AuthenticationOutage::record(&mut status.outage, config_key, &error.to_string());
        }
    }
}
