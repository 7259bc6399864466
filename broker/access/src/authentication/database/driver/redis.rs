//! Runs login commands on a single Redis server, and presents the replies as rows.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, RedisConnectionInfo, RedisError, Value};
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::dial::{OutboundStream, dial};
use rustls::ClientConfig;
use serde_json::Value as Json;
use tokio::task::JoinSet;

use super::{
    BoundQuery, CA_CONFIG_KEY, ConnectResult, DatabaseConfigError, DatabaseConnection, DatabaseConnector,
    DatabaseError, DatabaseRow, QueryResult, tls_config,
};

/// Opens connections to Redis.
pub struct RedisDriver {
    /// `host:port`
    address: String,
    tls: Option<Arc<ClientConfig>>,
    settings: RedisConnectionInfo,
}

struct RedisSession {
    connection: MultiplexedConnection,
    /// The task that drives the socket. It is aborted when this is dropped.
    _task: JoinSet<()>,
}

impl RedisDriver {
    pub fn new(url: &str, password: Option<&str>, config: &DatabaseAuthSection) -> Result<Self, DatabaseConfigError> {
        // The library's options would change the form of the replies.
        if let Some(name) = url.split_once('?').and_then(|(_, query)| query.split(['=', '&']).next()) {
            return Err(DatabaseConfigError::UnsupportedParameter(name.to_owned()));
        }
        // The dialer adds TLS, so the library is built without it.
        let plain_url = url.replacen("rediss://", "redis://", 1);
        let info = plain_url.parse::<ConnectionInfo>().map_err(|_| DatabaseConfigError::InvalidUrl)?;
        let ConnectionAddr::Tcp(host, port) = info.addr() else { return Err(DatabaseConfigError::InvalidUrl) };
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut settings = info.redis_settings().clone().set_skip_set_lib_name();
        if let Some(password) = password {
            settings = settings.set_password(password);
        }
        let uses_tls = url.starts_with("rediss://") || config.ca.is_some();
        let tls = if uses_tls { Some(Arc::new(tls_config(CA_CONFIG_KEY, config.ca.as_deref(), false)?)) } else { None };
        Ok(RedisDriver { address, tls, settings })
    }
}

impl DatabaseConnector for RedisDriver {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let stream = dial(&self.address, self.tls.as_ref()).await.map_err(DatabaseError::unavailable)?;
            log_in(&self.settings, stream).await
        })
    }
}

fn log_in<S: OutboundStream + 'static>(settings: &RedisConnectionInfo, stream: S) -> BoxFuture<'_, ConnectResult> {
    Box::pin(async move {
        // The pool has the timeout.
        let options = AsyncConnectionConfig::new().set_response_timeout(None);
        let (connection, socket) =
            MultiplexedConnection::new_with_config(settings, stream, options).await.map_err(classify)?;
        let session = RedisSession { connection, _task: JoinSet::from_iter([socket.boxed()]) };
        Ok(Box::new(session) as Box<dyn DatabaseConnection>)
    })
}

impl DatabaseConnection for RedisSession {
    fn query<'a>(&'a mut self, query: &'a BoundQuery) -> BoxFuture<'a, QueryResult> {
        Box::pin(async move {
            // A reply for a misspelled field looks like that for a missing key.
            if matches!(&*query.statement, "HGET" | "HMGET") {
                let fields = query.parameters.iter().skip(1).map(|field| (field.clone(), None));
                DatabaseRow(fields.collect()).check_columns(query.required_columns)?;
            }
            let mut command = redis::cmd(&query.statement);
            for parameter in &query.parameters {
                command.arg(parameter.as_str());
            }
            let reply: Value = command.query_async(&mut self.connection).await.map_err(classify)?;
            Ok(convert_reply(query, reply))
        })
    }
}

/// Keeps only the code of a server's error, because its message can quote the command.
fn classify(error: RedisError) -> DatabaseError {
    match error.code() {
        Some("NOPERM") if error.detail().is_some_and(|detail| detail.contains("permissions to run the")) => {
            DatabaseError::InvalidQuery("the Redis user may not run this command (NOPERM)".to_owned())
        }
        // A client can choose a name that leads to some other key.
        Some(code @ ("WRONGTYPE" | "NOPERM")) => DatabaseError::RejectedValue(code.to_owned()),
        Some(code) => DatabaseError::Unavailable(format!("Redis answers {code}")),
        None => DatabaseError::unavailable(&error),
    }
}

fn convert_reply(query: &BoundQuery, reply: Value) -> Vec<DatabaseRow> {
    let items = match reply {
        Value::Array(items) => items,
        single => vec![single],
    };
    let into_bytes = |item: Value| if let Value::BulkString(bytes) = item { Some(bytes) } else { None };
    let values: Vec<_> = items.into_iter().map(into_bytes).collect();
    if values.iter().all(Option::is_none) {
        return Vec::new();
    }
    match &*query.statement {
        "HGET" | "HMGET" => vec![DatabaseRow(query.parameters.iter().skip(1).cloned().zip(values).collect())],
        "HGETALL" => {
            let (pairs, _) = values.as_chunks::<2>();
            pairs.iter().map(|[topic, rule]| rule_row(topic.clone(), rule.as_deref().unwrap_or_default())).collect()
        }
        _ => values.into_iter().map(|value| DatabaseRow(vec![(String::new(), value)])).collect(),
    }
}

/// Converts a field of EMQX's hash of rules, which always allows. Its value is an action, or a JSON object.
fn rule_row(topic: Option<Vec<u8>>, rule: &[u8]) -> DatabaseRow {
    let mut columns = vec![("permission".to_owned(), Some(b"allow".to_vec())), ("topic".to_owned(), topic)];
    match serde_json::from_slice::<Json>(rule) {
        Ok(fields) => {
            for name in ["action", "qos", "retain"] {
                columns.push((name.to_owned(), json_text(&fields[name]).map(String::into_bytes)));
            }
        }
        Err(_) => columns.push(("action".to_owned(), Some(rule.to_vec()))),
    }
    DatabaseRow(columns)
}

/// Writes a JSON value as an SQL column would hold it, with commas between the items of a list.
fn json_text(value: &Json) -> Option<String> {
    match value {
        Json::Null => None,
        Json::String(text) => Some(text.clone()),
        Json::Array(items) => Some(items.iter().filter_map(json_text).collect::<Vec<_>>().join(",")),
        other => Some(other.to_string()),
    }
}
