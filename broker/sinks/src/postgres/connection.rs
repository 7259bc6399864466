//! Inserts batches over one connection, and finds out whether an error is caused by a row or by the server.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_postgres::{Client, Error};

use super::describe_error;
use super::statement::{ArrayParameter, InsertStatement, TableMapping};
use crate::outcome::{SendOutcome, with_sensitive_details};
use crate::record::SinkRecord;

/// SQLSTATE classes that a row causes: bad data, a constraint, a view's check option, a limit, an exception in a
/// trigger.
const ROW_ERROR_CLASSES: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// SQLSTATE classes that no row causes: the connection, a read-only server, a deadlock, resources, locks, a shutdown or
/// timeout, I/O.
const SERVER_ERROR_CLASSES: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];
/// How many times one attempt tries a batch if the table's columns keep changing.
const MAX_SCHEMA_CHANGE_ATTEMPTS: u32 = 3;
/// The server-side timeout as a fraction of `sinks.timeout`. The server must time out first, so that its error explains
/// the cause.
const STATEMENT_TIMEOUT_RATIO: f64 = 0.9;

/// An open connection to PostgreSQL, with the INSERT for the table's current schema.
pub struct PostgresConnection {
    client: Client,
    statement: InsertStatement,
    /// The SQL that begins a transaction and sets its timeouts.
    begin_sql: String,
    /// The task that drives the socket. It is aborted when this is dropped.
    _task: JoinSet<Result<(), Error>>,
}

enum InsertError {
    /// The table's columns differ from those that the statement was built for.
    SchemaChanged,
    Value(SendOutcome),
    Server(Error),
}

impl PostgresConnection {
    /// Reads the table's schema and builds the INSERT.
    ///
    /// # Errors
    /// Returns [`SendOutcome::Unavailable`] if the table cannot be read or lacks columns.
    pub async fn new(
        client: Client,
        task: JoinSet<Result<(), Error>>,
        mapping: &TableMapping,
        timeout: Duration,
    ) -> Result<Self, SendOutcome> {
        let statement = mapping.build_statement(mapping.read_schema(&client).await.map_err(to_unavailable)?)?;
        // The server does not notice a closed connection while it waits for a lock, so it needs a timeout of its own.
        // `SET LOCAL` also works through PgBouncer.
        let timeout_ms = timeout.mul_f64(STATEMENT_TIMEOUT_RATIO).as_millis();
        let begin_sql = format!(
            "BEGIN; SET LOCAL statement_timeout = {timeout_ms}; SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}"
        );
        Ok(PostgresConnection { client, statement, begin_sql, _task: task })
    }

    pub fn is_open(&self) -> bool {
        !self.client.is_closed()
    }

    /// Returns whether the connection has ended, after a failed insert. [`Self::is_open`] may not show that yet.
    pub async fn is_lost(&self) -> bool {
        self.client.batch_execute("ROLLBACK").await.is_err()
    }

    /// Inserts a batch in one transaction. Nothing is committed if this future is dropped before the server has
    /// responded to the INSERT.
    pub async fn insert(&mut self, mapping: &TableMapping, records: &[Arc<SinkRecord>]) -> Result<(), SendOutcome> {
        for _ in 0..MAX_SCHEMA_CHANGE_ATTEMPTS {
            let Err(error) = self.try_insert(mapping, records).await else { return Ok(()) };
            if let InsertError::Server(error) = &error
                && is_server_error(error)
            {
                return Err(SendOutcome::Unavailable(describe_insert_error(error)));
            }
            self.client.batch_execute("ROLLBACK").await.map_err(to_unavailable)?;
            let schema = mapping.read_schema(&self.client).await.map_err(to_unavailable)?;
            match error {
                _ if schema != self.statement.schema => self.statement = mapping.build_statement(schema)?,
                InsertError::SchemaChanged => {}
                InsertError::Value(outcome) => return Err(outcome),
                InsertError::Server(error) => return Err(self.classify(&error, records).await?),
            }
        }
        Err(SendOutcome::unavailable("the columns of the table keep changing"))
    }

    async fn try_insert(&self, mapping: &TableMapping, records: &[Arc<SinkRecord>]) -> Result<(), InsertError> {
        let parameters = self.statement.parameters(records).map_err(InsertError::Value)?;
        // Pipelined in one round trip. The INSERT locks the table, so the schema read after it is the one that the
        // INSERT saw.
        let (begun, inserted, schema) = tokio::join!(
            biased;
            self.client.batch_execute(&self.begin_sql),
            self.execute(&self.statement.insert_sql, &parameters),
            mapping.read_schema(&self.client),
        );
        if begun.and(inserted).and(schema).map_err(InsertError::Server)? != self.statement.schema {
            return Err(InsertError::SchemaChanged);
        }
        self.client.batch_execute("COMMIT").await.map_err(InsertError::Server)
    }

    async fn execute(&self, statement: &str, parameters: &[ArrayParameter]) -> Result<(), Error> {
        let parameters: Vec<_> = parameters.iter().map(|(array, kind)| (&**array as _, kind.clone())).collect();
        // An unnamed statement, which also works through PgBouncer.
        self.client.query_typed(statement, &parameters).await.map(drop)
    }

    /// Decides whether the rows or the server caused an error. Extensions report bad input with codes of any class, so
    /// unknown classes are narrowed down with two test statements.
    async fn classify(&self, error: &Error, records: &[Arc<SinkRecord>]) -> Result<SendOutcome, SendOutcome> {
        let reason = describe_insert_error(error);
        Ok(if has_class(error, &ROW_ERROR_CLASSES) {
            SendOutcome::Rejected(reason)
        } else if self.dry_run(&self.statement.insert_sql, &[]).await?.is_some() {
            // It fails even without rows.
            SendOutcome::Unavailable(reason)
        } else if self.dry_run(&self.statement.cast_sql, records).await?.is_some() {
            SendOutcome::Rejected(reason)
        } else {
            SendOutcome::Unclassified(reason)
        })
    }

    /// Checks the permission to insert, with an INSERT of no rows that is rolled back.
    pub async fn check_insert(&self) -> Result<(), SendOutcome> {
        self.dry_run(&self.statement.insert_sql, &[]).await?.map_or(Ok(()), |error| Err(to_unavailable(error)))
    }

    /// Runs a statement in a transaction that is rolled back, and returns its error if it failed.
    async fn dry_run(&self, statement: &str, records: &[Arc<SinkRecord>]) -> Result<Option<Error>, SendOutcome> {
        let parameters = self.statement.parameters(records)?;
        self.client.batch_execute(&self.begin_sql).await.map_err(to_unavailable)?;
        let result = self.execute(statement, &parameters).await;
        self.client.batch_execute("ROLLBACK").await.map_err(to_unavailable)?;
        match result {
            Err(error) if is_server_error(&error) => Err(to_unavailable(error)),
            result => Ok(result.err()),
        }
    }
}

fn has_class(error: &Error, classes: &[&str]) -> bool {
    error.code().is_some_and(|state| classes.iter().any(|class| state.code().starts_with(class)))
}

fn is_server_error(error: &Error) -> bool {
    error.code().is_none() || has_class(error, &SERVER_ERROR_CLASSES)
}

fn describe_insert_error(error: &Error) -> String {
    match error.code() {
        Some(state) => {
            with_sensitive_details(&format!("the insert failed with SQLSTATE {}", state.code()), &describe_error(error))
        }
        None => describe_error(error),
    }
}

fn to_unavailable(error: Error) -> SendOutcome {
    SendOutcome::Unavailable(describe_error(&error))
}
