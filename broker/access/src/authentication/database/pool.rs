//! Runs queries on a limited number of connections, behind a circuit breaker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rollcall_config::database::DatabaseAuthSection;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::driver::{BoundQuery, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow, QueryResult};
use crate::authentication::breaker::CircuitBreaker;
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
    /// The outage of each invalid query, by its setting. The success of another query does not end it.
    invalid_queries: Mutex<BTreeMap<&'static str, Option<AuthenticationOutage>>>,
    connector: Box<dyn DatabaseConnector>,
    timeout: Duration,
    waiting_permits: Semaphore,
    /// New logins queue here, so that the later queries of a login do not wait behind all of them again.
    admission_permits: Semaphore,
    connection_permits: Arc<Semaphore>,
    idle: Mutex<Vec<IdleConnection>>,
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
            invalid_queries: Mutex::default(),
            waiting_permits: Semaphore::new(MAX_WAITING_LOGINS),
            admission_permits: Semaphore::new(config.max_connections),
            connection_permits: Arc::new(Semaphore::new(config.max_connections)),
            idle: Mutex::default(),
        })
    }

    /// Returns the outage, if the last query has failed or one of the queries is invalid.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.breaker.outage().or_else(|| self.invalid_queries.lock().values().flatten().next().cloned())
    }

    /// Like [`Self::run`], for the first query of a login.
    pub async fn run_first(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        let _waiting = self.waiting_permits.try_acquire().map_err(|_| self.on_overload())?;
        let _admitted =
            timeout(MAX_QUEUE_TIME, self.admission_permits.acquire()).await.map_err(|_| self.on_overload())?;
        self.run(query).await
    }

    fn on_overload(&self) -> LoginError {
        if self.breaker.should_log_client_error() {
            tracing::warn!("refusing clients: {}", LoginError::PoolOverloaded);
        }
        LoginError::PoolOverloaded
    }

    /// Runs a query once a connection is free.
    ///
    /// # Errors
    /// Fails if the database is unavailable or overloaded, or rejects the query.
    pub async fn run(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        let Ok(Ok(permit)) = timeout(MAX_QUEUE_TIME, self.connection_permits.clone().acquire_owned()).await else {
            return Err(self.on_overload());
        };
        // Checked after the wait, so that the queue empties at once when the breaker opens.
        if self.breaker.is_open() {
            return Err(LoginError::QueryFailed);
        }
        let pool = self.clone();
        // The caller is cancelled when its client disconnects. That must neither close the connection nor hide a failure.
        let task = async move {
            let _permit = permit;
            let result = timeout(pool.timeout, pool.execute(&query)).await.unwrap_or(Err(DatabaseError::TimedOut));
            pool.record(query.config_key, &result);
            result.ok()
        };
        tokio::spawn(task.in_current_span().boxed()).await.ok().flatten().ok_or(LoginError::QueryFailed)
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

    fn record(&self, config_key: &'static str, result: &QueryResult) {
        match result {
            Ok(_) => {
                self.breaker.record_success();
                self.invalid_queries.lock().remove(config_key);
            }
            // A client must not be able to open the circuit breaker for everyone.
            Err(error @ DatabaseError::RejectedValue(_)) => {
                if self.breaker.should_log_client_error() {
                    tracing::warn!(key = config_key, %error, "database rejected the query for a client");
                }
            }
            Err(error) => {
                if matches!(error, DatabaseError::TimedOut) {
                    self.idle.lock().clear();
                }
                if matches!(error, DatabaseError::InvalidQuery(_) | DatabaseError::MissingColumn(_)) {
                    AuthenticationOutage::record(
                        self.invalid_queries.lock().entry(config_key).or_default(),
                        config_key,
                        &error.to_string(),
                    );
                }
                let pause = self.breaker.record_failure(config_key, &error.to_string());
                tracing::warn!(key = config_key, %error, circuit_breaker_open = pause.is_some(), "database query failed");
            }
        }
    }
}
