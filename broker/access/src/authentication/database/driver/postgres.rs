//! Runs login queries on PostgreSQL.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::TryStreamExt as _;
use futures_util::future::{BoxFuture, join3};
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::postgres::{PostgresConnector, PostgresSession, PostgresUrl, describe_error};
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{Format, FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Error, Row, Statement};

use super::{
    BoundQuery, ConnectResult, DatabaseConfigError, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow,
    MAX_ROWS, QueryResult, ca_file, tls_config,
};
use crate::authentication::database::spelling::hyphenate_uuid;

type ConversionError = Box<dyn std::error::Error + Send + Sync>;

/// Opens connections to PostgreSQL.
pub struct PostgresDriver {
    connector: PostgresConnector,
    timeout: Duration,
}

impl PostgresDriver {
    pub fn new(url: &str, password: Option<&str>, config: &DatabaseAuthSection) -> Result<Self, DatabaseConfigError> {
        let PostgresUrl { config: mut options, ca_file: ca_in_url, skips_host_check } = PostgresUrl::parse(url)?;
        if let Some(password) = password {
            options.password(password);
        }
        let (setting, ca) = ca_file(config, "sslrootcert", ca_in_url.as_deref());
        if ca.is_some() {
            options.ssl_mode(SslMode::Require);
        }
        let connector =
            PostgresConnector::new(options, tls_config(setting, ca, skips_host_check)?, "access.database.timeout");
        Ok(PostgresDriver { connector, timeout: config.timeout })
    }
}

impl DatabaseConnector for PostgresDriver {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let connect = async || self.connector.connect(self.timeout).await.map_err(DatabaseError::unavailable);
            let begin = format!("BEGIN; SET LOCAL statement_timeout = {}", self.timeout.as_millis());
            let mut prepared =
                PreparedSession { session: connect().await?, begin: Some(begin), statements: HashMap::new() };
            if let Err(error) = prepared.with_statement_timeout(async { Ok(()) }).await {
                // PgBouncer in statement mode allows no transaction, and closes the connection with this error.
                if error.code() != Some(&SqlState::PROTOCOL_VIOLATION) {
                    return Err(DatabaseError::Unavailable(describe_error(&error)));
                }
                prepared.session = connect().await?;
                prepared.begin = None;
            }
            Ok(Box::new(prepared) as Box<dyn DatabaseConnection>)
        })
    }
}

/// A connection, and the statements that are prepared on it.
struct PreparedSession {
    session: PostgresSession,
    /// The SQL that begins a transaction with a timeout, if the server allows one.
    begin: Option<String>,
    statements: HashMap<Arc<str>, Statement>,
}

impl PreparedSession {
    /// Runs a request in a transaction with a timeout, all in one round trip.
    ///
    /// The server does not notice a closed connection while it waits for a lock, so it needs its own timeout. One for the
    /// session would stay in a connection pooler, and cancel the queries of other programs.
    async fn with_statement_timeout<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let Some(begin) = &self.begin else { return request.await };
        let (client, _) = &self.session;
        // The library sends requests in the order in which they are first polled. After an error, COMMIT rolls back.
        let (begun, result, committed) =
            join3(client.batch_execute(begin), request, client.batch_execute("COMMIT")).await;
        let value = begun.and(result)?;
        committed.map(|()| value)
    }

    async fn read_rows(&self, statement: &Statement, query: &BoundQuery) -> Result<Vec<DatabaseRow>, Error> {
        let (client, _) = &self.session;
        let parameters: Vec<_> = query.parameters.iter().cloned().map(TextParameter).collect();
        let mut stream = pin!(client.query_raw(statement, parameters).await?);
        let mut rows = Vec::new();
        while rows.len() <= MAX_ROWS
            && let Some(row) = stream.try_next().await?
        {
            rows.push(convert_row(&row)?);
        }
        Ok(rows)
    }
}

impl DatabaseConnection for PreparedSession {
    fn query<'a>(&'a mut self, query: &'a BoundQuery) -> BoxFuture<'a, QueryResult> {
        Box::pin(async move {
            let (client, _) = &self.session;
            let statement = match self.statements.remove(&query.statement) {
                Some(prepared) => prepared,
                None => {
                    self.with_statement_timeout(client.prepare(&query.statement)).await.map_err(classify_preparation)?
                }
            };
            let rows = self.with_statement_timeout(self.read_rows(&statement, query)).await.map_err(classify)?;
            // After an error it is prepared anew, because the table may have changed.
            self.statements.insert(query.statement.clone(), statement);
            Ok(rows)
        })
    }
}

/// No values have been sent yet, so the message can be shown.
fn classify_preparation(error: Error) -> DatabaseError {
    let message = describe_error(&error);
    Some(classify(error)).filter(DatabaseError::is_outage).unwrap_or(DatabaseError::InvalidQuery(message))
}

fn classify(error: Error) -> DatabaseError {
    // A function can raise any code with any text, and then the error has a context.
    let is_from_function = error.as_db_error().is_some_and(|error| error.where_().is_some());
    match error.code().map(SqlState::code) {
        // A privilege, a column or a table is missing.
        Some("42501" | "42703" | "42P01") if !is_from_function => DatabaseError::InvalidQuery(describe_error(&error)),
        Some(code) => DatabaseError::from_sqlstate(code),
        None => DatabaseError::Unavailable(describe_error(&error)),
    }
}

fn convert_row(row: &Row) -> Result<DatabaseRow, Error> {
    let mut columns = Vec::new();
    for (index, column) in row.columns().iter().enumerate() {
        let value: Option<ColumnValue> = row.try_get(index)?;
        columns.push((column.name().to_owned(), value.map(|value| value.0)));
    }
    Ok(DatabaseRow(columns))
}

/// A parameter in text format, which the server converts to the type that the query needs, such as `uuid` or `inet`.
#[derive(Debug)]
struct TextParameter(String);

impl ToSql for TextParameter {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, ConversionError> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

/// A value of any type. Strings, enums and `bytea` need no conversion.
struct ColumnValue(Vec<u8>);

impl<'a> FromSql<'a> for ColumnValue {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Self, ConversionError> {
        let text = match kind.name() {
            "bool" => bool::from_sql(kind, raw)?.to_string(),
            "int2" => i16::from_sql(kind, raw)?.to_string(),
            "int4" => i32::from_sql(kind, raw)?.to_string(),
            "int8" => i64::from_sql(kind, raw)?.to_string(),
            "uuid" if raw.len() == 16 => hyphenate_uuid(&hex::encode(raw)),
            "macaddr" | "macaddr8" => raw.chunks(1).map(hex::encode).collect::<Vec<_>>().join(":"),
            // `char(n)` is padded with spaces.
            "bpchar" => return Ok(ColumnValue(raw.trim_ascii_end().to_vec())),
            _ => return Ok(ColumnValue(raw.to_vec())),
        };
        Ok(ColumnValue(text.into_bytes()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
