//! Runs login queries on MySQL and MariaDB.
//!
//! The library accepts no socket from outside, so it dials and verifies certificates itself.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use percent_encoding::percent_decode_str;
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::trust;
use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlRow, MySqlSslMode};
use sqlx::{AssertSqlSafe, Column as _, ConnectOptions as _, Error, Executor as _, Row as _};

use super::{
    BoundQuery, ConnectResult, DatabaseConfigError, DatabaseConnection, DatabaseConnector, DatabaseError, DatabaseRow,
    MAX_ROWS, QueryResult, ca_file,
};

/// The numbers of the errors about text that does not fit a character set, a type or a function such as `UUID_TO_BIN`. They
/// have no SQLSTATE of their own.
const VALUE_ERRORS: [u16; 9] = [1267, 1270, 1271, 1300, 1366, 1411, 1525, 3854, 3988];
/// The numbers of the errors about syntax, names and privileges. Their messages quote no parameter.
const QUERY_ERRORS: [u16; 10] = [1044, 1046, 1049, 1052, 1054, 1064, 1142, 1143, 1146, 1305];
const STATEMENT_TIMEOUT_ERROR: u16 = 3024;
/// The server has closed a connection that was not used.
const IDLE_TIMEOUT_ERROR: u16 = 4031;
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
        let mut ca_in_url = None;
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            if !URL_OPTIONS.contains(&name) {
                return Err(DatabaseConfigError::UnknownMysqlOption(name.to_owned()));
            }
            if name.ends_with("mode") && value.parse::<MySqlSslMode>().is_err() {
                return Err(DatabaseConfigError::UnsupportedParameter(name.to_owned()));
            }
            if name == "ssl-ca" {
                ca_in_url = Some(PathBuf::from(&*percent_decode_str(value).decode_utf8_lossy()));
            }
        }
        let options: MySqlConnectOptions = url.parse().map_err(|_| DatabaseConfigError::InvalidUrl)?;
        // Keep the server's SQL mode and time zone, for which the queries were written.
        let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None::<String>);
        let mut options = options.disable_statement_logging();
        if let Some(password) = password {
            options = options.password(password);
        }
        let (setting, ca) = ca_file(config, "ssl-ca", ca_in_url.as_deref());
        // The library also trusts the system's CAs, so the host name is checked unless the URL asks for less.
        let skips_host_check = matches!(options.get_ssl_mode(), MySqlSslMode::VerifyCa);
        if skips_host_check {
            tracing::warn!(
                "ssl-mode=verify_ca also accepts any certificate of the system's CAs; prefer verify_identity"
            );
        }
        if let Some(path) = ca {
            trust::from_file(setting, Some(path))?;
            options = options.ssl_ca(path);
            if !skips_host_check || config.ca.is_some() {
                options = options.ssl_mode(MySqlSslMode::VerifyIdentity);
            }
        }
        Ok(MysqlDriver { options, timeout: config.timeout })
    }
}

impl DatabaseConnector for MysqlDriver {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let mut connection = self.options.connect().await.map_err(describe_connect_error)?;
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
    match (from_server.number(), from_server.code().unwrap_or_default()) {
        (number, _) if VALUE_ERRORS.contains(&number) => DatabaseError::RejectedValue(number.to_string()),
        (number, _) if QUERY_ERRORS.contains(&number) => DatabaseError::InvalidQuery(from_server.message().to_owned()),
        (STATEMENT_TIMEOUT_ERROR, _) => DatabaseError::TimedOut,
        (IDLE_TIMEOUT_ERROR, _) => DatabaseError::unavailable(&error),
        (number, "HY000" | "42000") => DatabaseError::Failed(number.to_string()),
        (_, code) => DatabaseError::from_sqlstate(code),
    }
}

/// Adds the settings that matter to an error of TLS.
fn describe_connect_error(error: Error) -> DatabaseError {
    let is_from_handshake =
        matches!(&error, Error::Io(cause) if cause.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()));
    if !is_from_handshake && !matches!(error, Error::Tls(_)) {
        return DatabaseError::unavailable(error);
    }
    DatabaseError::Unavailable(format!(
        "{error}. Unless ssl-mode=disabled, the server's certificate must be of X.509 version 3. With ssl-ca or ca, that \
         authority must have issued it, for the host in its subjectAltName; ssl-mode=verify_ca with ssl-ca skips the host"
    ))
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
