//! Runs queries on a limited number of connections, behind a circuit breaker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rollcall_config::database::DatabaseAuthSection;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::driver::{BoundQuery, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow, QueryResult};
use crate::LoginError;
use crate::authentication::breaker::CircuitBreaker;

/// The maximum number of queries that run or wait for a connection.
const MAX_PENDING_QUERIES: usize = 10_000;
/// A connection that was idle for longer is not reused, because a firewall may have dropped it silently.
const MAX_IDLE_TIME: Duration = Duration::from_secs(60);

/// The connections of one node to the database. They are opened on demand.
pub struct DatabasePool {
    pub breaker: CircuitBreaker,
    connector: Box<dyn DatabaseConnector>,
    timeout: Duration,
    pending_permits: Semaphore,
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
            pending_permits: Semaphore::new(MAX_PENDING_QUERIES),
            connection_permits: Arc::new(Semaphore::new(config.max_connections)),
            idle: Mutex::default(),
        })
    }

    /// Runs a query once a connection is free.
    ///
    /// # Errors
    /// Returns [`LoginError::QueryFailed`] if the database is unavailable or overloaded, or rejects the query.
    pub async fn run(self: &Arc<Self>, query: BoundQuery) -> Result<Vec<DatabaseRow>, LoginError> {
        let _pending = self.pending_permits.try_acquire().map_err(|_| LoginError::QueryFailed)?;
        let Ok(Ok(permit)) = timeout(self.timeout, self.connection_permits.clone().acquire_owned()).await else {
            return Err(LoginError::QueryFailed);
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
            Ok(_) => self.breaker.record_success(),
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
                let pause = self.breaker.record_failure(config_key, &error.to_string());
                tracing::warn!(key = config_key, %error, circuit_breaker_open = pause.is_some(), "database query failed");
            }
        }
    }
}
