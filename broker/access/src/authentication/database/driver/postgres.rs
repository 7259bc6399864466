//! Runs login queries on PostgreSQL.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::postgres::{PostgresConnector, PostgresSession, describe_error, parse_url};
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Format, FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Error, Row, Statement};

use super::{
    BoundQuery, ConnectResult, DatabaseConfigError, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow,
    MAX_ROWS, QueryResult, tls_config,
};

type ConversionError = Box<dyn std::error::Error + Send + Sync>;

/// Opens connections to PostgreSQL.
pub struct PostgresDriver {
    connector: PostgresConnector,
    timeout: Duration,
}

impl PostgresDriver {
    pub fn new(url: &str, password: Option<&str>, config: &DatabaseAuthSection) -> Result<Self, DatabaseConfigError> {
        let mut options = parse_url(url).map_err(|_| DatabaseConfigError::InvalidUrl)?;
        if let Some(password) = password {
            options.password(password);
        }
        if config.ca.is_some() {
            options.ssl_mode(SslMode::Require);
        }
        let connector = PostgresConnector::new(options, tls_config(config)?, "access.database.timeout");
        Ok(PostgresDriver { connector, timeout: config.timeout })
    }
}

impl DatabaseConnector for PostgresDriver {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let (client, task) = self.connector.connect(self.timeout).await.map_err(DatabaseError::unavailable)?;
            // The server does not notice a closed connection while it waits for a lock, so it needs its own timeout.
            let setting = format!("SET statement_timeout = {}", self.timeout.as_millis());
            client.batch_execute(&setting).await.map_err(classify)?;
            Ok(Box::new(PreparedSession { session: (client, task), statements: HashMap::new() })
                as Box<dyn DatabaseConnection>)
        })
    }
}

/// A connection, and the statements that are prepared on it.
struct PreparedSession {
    session: PostgresSession,
    statements: HashMap<Arc<str>, Statement>,
}

impl DatabaseConnection for PreparedSession {
    fn query<'a>(&'a mut self, query: &'a BoundQuery) -> BoxFuture<'a, QueryResult> {
        Box::pin(async move {
            let (client, _) = &self.session;
            let statement = match self.statements.remove(&query.statement) {
                Some(prepared) => prepared,
                None => client.prepare(&query.statement).await.map_err(classify)?,
            };
            let parameters: Vec<_> = query.parameters.iter().cloned().map(TextParameter).collect();
            let stream = client.query_raw(&statement, parameters).await.map_err(classify)?;
            let mut stream = pin!(stream);
            let mut rows = Vec::new();
            while rows.len() <= MAX_ROWS
                && let Some(row) = stream.try_next().await.map_err(classify)?
            {
                rows.push(convert_row(&row)?);
            }
            // After an error it is prepared anew, because the table may have changed.
            self.statements.insert(query.statement.clone(), statement);
            Ok(rows)
        })
    }
}

fn classify(error: Error) -> DatabaseError {
    match error.code().map(|state| state.code()) {
        // Syntax, names and privileges.
        Some(code) if code.starts_with("42") => DatabaseError::InvalidQuery(describe_error(&error)),
        Some(code) => DatabaseError::from_sqlstate(code),
        None => DatabaseError::Unavailable(describe_error(&error)),
    }
}

fn convert_row(row: &Row) -> Result<DatabaseRow, DatabaseError> {
    let mut columns = Vec::new();
    for (index, column) in row.columns().iter().enumerate() {
        let value: Option<ColumnValue> = row.try_get(index).map_err(classify)?;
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
