//! Runs login queries on MySQL and MariaDB.
//!
//! The library accepts no socket from outside, so it dials and verifies certificates itself.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::trust;
use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlRow, MySqlSslMode};
use sqlx::{AssertSqlSafe, Column as _, ConnectOptions as _, Error, Executor as _, Row as _};

use super::{
    BoundQuery, CA_CONFIG_KEY, ConnectResult, DatabaseConfigError, DatabaseConnection, DatabaseConnector,
    DatabaseError, DatabaseRow, MAX_ROWS, QueryResult,
};

/// The numbers of the errors about text that does not fit a column's character set. They have no SQLSTATE of their own.
const CHARACTER_SET_ERRORS: [u16; 7] = [1267, 1270, 1271, 1300, 1366, 3854, 3988];
/// The library ignores unknown options, so a misspelled one would silently allow plain text.
const URL_OPTIONS: [&str; 6] = ["ssl-mode", "sslmode", "ssl-ca", "charset", "collation", "socket"];

/// Opens connections to MySQL or MariaDB.
pub struct MysqlDriver {
    options: MySqlConnectOptions,
    timeout: Duration,
}

impl MysqlDriver {
    pub fn new(url: &str, password: Option<&str>, config: &DatabaseAuthSection) -> Result<Self, DatabaseConfigError> {
        let query = url.split_once('?').map_or("", |(_, query)| query);
        let mut names = query.split('&').filter_map(|option| option.split_once('=')).map(|(name, _)| name);
        if let Some(name) = names.find(|name| !URL_OPTIONS.contains(name)) {
            return Err(DatabaseConfigError::UnknownMysqlOption(name.to_owned()));
        }
        let options: MySqlConnectOptions = url.parse().map_err(|_| DatabaseConfigError::InvalidUrl)?;
        // Keep the server's SQL mode and time zone, for which the queries were written.
        let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None::<String>);
        let mut options = options.disable_statement_logging();
        if let Some(password) = password {
            options = options.password(password);
        }
        if let Some(path) = config.ca.as_deref() {
            trust::from_file(CA_CONFIG_KEY, Some(path))?;
            options = options.ssl_mode(MySqlSslMode::VerifyIdentity).ssl_ca(path);
        }
        Ok(MysqlDriver { options, timeout: config.timeout })
    }
}

impl DatabaseConnector for MysqlDriver {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let mut connection = self.options.connect().await.map_err(DatabaseError::unavailable)?;
            // The server must end a query that has timed out. MySQL knows only the first setting, and MariaDB the second.
            let for_mysql = format!("SET max_execution_time = {}", self.timeout.as_millis());
            let for_mariadb = format!("SET max_statement_time = {}", self.timeout.as_secs_f64());
            for setting in [for_mysql, for_mariadb] {
                if connection.execute(AssertSqlSafe(setting)).await.is_ok() {
                    break;
                }
            }
            Ok(Box::new(connection) as Box<dyn DatabaseConnection>)
        })
    }
}

impl DatabaseConnection for MySqlConnection {
    fn query<'a>(&'a mut self, query: &'a BoundQuery) -> BoxFuture<'a, QueryResult> {
        let mut statement = sqlx::query::<MySql>(AssertSqlSafe(query.statement.clone()));
        for parameter in &query.parameters {
            statement = statement.bind(parameter.as_str());
        }
        let mut stream = statement.fetch(self);
        Box::pin(async move {
            let mut rows = Vec::new();
            while rows.len() <= MAX_ROWS
                && let Some(row) = stream.try_next().await.map_err(classify)?
            {
                rows.push(convert_row(&row)?);
            }
            Ok(rows)
        })
    }
}

fn classify(error: Error) -> DatabaseError {
    let from_server = error.as_database_error().and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>());
    let Some(from_server) = from_server else { return DatabaseError::unavailable(&error) };
    if CHARACTER_SET_ERRORS.contains(&from_server.number()) {
        return DatabaseError::RejectedValue(from_server.number().to_string());
    }
    match from_server.code().unwrap_or_default() {
        // Syntax, names and privileges.
        code if code.starts_with("42") => DatabaseError::InvalidQuery(from_server.message().to_owned()),
        code => DatabaseError::from_sqlstate(code),
    }
}

fn convert_row(row: &MySqlRow) -> Result<DatabaseRow, DatabaseError> {
    let mut columns = Vec::new();
    for (index, column) in row.columns().iter().enumerate() {
        let signed = row.try_get::<i64, _>(index).map(i128::from).ok();
        let value = match signed.or_else(|| row.try_get::<u64, _>(index).map(i128::from).ok()) {
            Some(number) => Some(number.to_string().into_bytes()),
            None => row.try_get_unchecked::<Option<Vec<u8>>, _>(index).map_err(classify)?,
        };
        columns.push((column.name().to_owned(), value));
    }
    Ok(DatabaseRow(columns))
}
