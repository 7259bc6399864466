//! Inserts batches over one connection, and finds out whether an error is caused by a row or by the server.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_postgres::{Client, Error};

use super::describe;
use super::statement::{InsertStatement, Parameter, TableMapping};
use crate::outcome::{Outcome, with_content};
use crate::record::Record;

/// Classes of SQLSTATE that a row causes: bad data, a constraint, a view's check option, a limit, an exception in a trigger.
const ROW_ERROR_CLASSES: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// Classes that no row causes: the connection, a read-only server, a deadlock, resources, locks, a shutdown or timeout, I/O.
const SERVER_ERROR_CLASSES: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];
/// How often a batch is tried at once, if the table changes each time.
const MAX_SCHEMA_RETRIES: u32 = 3;
/// The server's share of `sinks.timeout`. It must give up first, so that its error tells why.
const STATEMENT_TIMEOUT_RATIO: f64 = 0.9;

pub struct Connection {
    client: Client,
    statement: InsertStatement,
    /// Begins a transaction with timeouts.
    begin: String,
    /// Serves the socket until this is dropped.
    _task: JoinSet<Result<(), Error>>,
}

enum InsertError {
    /// The table is no longer as the statement assumes.
    SchemaChanged,
    Value(Outcome),
    Server(Error),
}

impl Connection {
    /// # Errors
    /// [`Outcome::Down`]
    pub async fn new(
        client: Client,
        task: JoinSet<Result<(), Error>>,
        mapping: &TableMapping,
        timeout: Duration,
    ) -> Result<Self, Outcome> {
        let statement = mapping.statement(mapping.read_schema(&client).await.map_err(down)?)?;
        // The server does not notice a closed connection while it waits for a lock, so it needs a timeout of its own.
        // `SET LOCAL` also works through PgBouncer.
        let timeout_ms = timeout.mul_f64(STATEMENT_TIMEOUT_RATIO).as_millis();
        let begin = format!(
            "BEGIN; SET LOCAL statement_timeout = {timeout_ms}; SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}"
        );
        Ok(Connection { client, statement, begin, _task: task })
    }

    pub fn is_open(&self) -> bool {
        !self.client.is_closed()
    }

    /// Nothing is committed if this future is dropped before the server has answered the INSERT.
    pub async fn insert(&mut self, mapping: &TableMapping, records: &[Arc<Record>]) -> Result<(), Outcome> {
        for _ in 0..MAX_SCHEMA_RETRIES {
            let Err(error) = self.try_insert(mapping, records).await else { return Ok(()) };
            if let InsertError::Server(error) = &error
                && is_of_server(error)
            {
                return Err(Outcome::Down(describe_insert(error)));
            }
            self.client.batch_execute("ROLLBACK").await.map_err(down)?;
            let schema = mapping.read_schema(&self.client).await.map_err(down)?;
            match error {
                _ if schema != self.statement.schema => self.statement = mapping.statement(schema)?,
                InsertError::SchemaChanged => {}
                InsertError::Value(outcome) => return Err(outcome),
                InsertError::Server(error) => return Err(self.classify(&error, records).await?),
            }
        }
        Err(Outcome::down("the columns of the table keep changing"))
    }

    async fn try_insert(&self, mapping: &TableMapping, records: &[Arc<Record>]) -> Result<(), InsertError> {
        let parameters = self.statement.parameters(records).map_err(InsertError::Value)?;
        // One round trip. The INSERT locks the table, so the schema that is read after it is the one that it has met.
        let (begun, inserted, schema) = tokio::join!(
            biased;
            self.client.batch_execute(&self.begin),
            self.execute(&self.statement.insert, &parameters),
            mapping.read_schema(&self.client),
        );
        if begun.and(inserted).and(schema).map_err(InsertError::Server)? != self.statement.schema {
            return Err(InsertError::SchemaChanged);
        }
        self.client.batch_execute("COMMIT").await.map_err(InsertError::Server)
    }

    async fn execute(&self, statement: &str, parameters: &[Parameter]) -> Result<(), Error> {
        let parameters: Vec<_> = parameters.iter().map(|(array, kind)| (&**array as _, kind.clone())).collect();
        // An unnamed statement, which also works through PgBouncer.
        self.client.query_typed(statement, &parameters).await.map(drop)
    }

    /// Extensions report bad input with codes of any class, so other errors are narrowed down by two experiments.
    async fn classify(&self, error: &Error, records: &[Arc<Record>]) -> Result<Outcome, Outcome> {
        let why = describe_insert(error);
        Ok(if has_class(error, &ROW_ERROR_CLASSES) {
            Outcome::Refused(why)
        } else if self.fails(&self.statement.insert, &[]).await? {
            // Also without rows.
            Outcome::Down(why)
        } else if self.fails(&self.statement.convert, records).await? {
            Outcome::Refused(why)
        } else {
            Outcome::Unknown(why)
        })
    }

    /// Runs a statement in a transaction that is rolled back.
    async fn fails(&self, statement: &str, records: &[Arc<Record>]) -> Result<bool, Outcome> {
        let parameters = self.statement.parameters(records)?;
        self.client.batch_execute(&self.begin).await.map_err(down)?;
        let result = self.execute(statement, &parameters).await;
        self.client.batch_execute("ROLLBACK").await.map_err(down)?;
        match result {
            Err(error) if is_of_server(&error) => Err(down(error)),
            result => Ok(result.is_err()),
        }
    }
}

fn has_class(error: &Error, classes: &[&str]) -> bool {
    error.code().is_some_and(|state| classes.iter().any(|class| state.code().starts_with(class)))
}

fn is_of_server(error: &Error) -> bool {
    error.code().is_none() || has_class(error, &SERVER_ERROR_CLASSES)
}

fn describe_insert(error: &Error) -> String {
    match error.code() {
        Some(state) => with_content(&format!("the insert failed with SQLSTATE {}", state.code()), &describe(error)),
        None => describe(error),
    }
}

fn down(error: Error) -> Outcome {
    Outcome::Down(describe(&error))
}
