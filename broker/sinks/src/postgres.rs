//! Inserts records into a table of PostgreSQL: one statement for each batch, with one array for each column.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rollcall_outbound::SecretUrl;
use tokio::task::JoinSet;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::definition::Sink;
use super::outcome::{Outcome, with_content};
use super::record::Record;
use super::template::Template;
use super::tls;
use crate::destination::{Attempt, Batching, Destination, send_async, within};

/// If a sink names no columns, those of its table that have these names are filled.
const USUAL: [(&str, &str); 8] = [
    ("message_id", "${Id}"),
    ("position", "${Position}"),
    ("time", "${Time}"),
    ("topic", "${Topic}"),
    ("client_id", "${ClientId}"),
    ("qos", "${QoS}"),
    ("retain", "${Retain}"),
    ("payload", "${Payload}"),
];
/// The server quotes all names. Types come without their length, because a cast would silently cut a value that is too long.
const COLUMNS: &str = "SELECT attname::text, quote_ident(attname), format_type(atttypid, -1), attrelid::regclass::text \
                       FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped";
/// Classes of SQLSTATE that a row causes: bad data, a violated constraint, a limit, an exception in a trigger.
const ROW_ERRORS: [&str; 4] = ["22", "23", "54", "P0"];
/// Characters of an error that are kept. The server quotes the value, which may be a whole payload.
const LONGEST_ERROR: usize = 200;

pub struct Postgres {
    config: Config,
    tls: MakeRustlsConnect,
    table: String,
    columns: BTreeMap<String, Template>,
    /// The sink names its columns, so the table must have them all.
    are_named: bool,
    /// Taken out while it is used. So an attempt that fails or takes too long closes it.
    connection: Mutex<Option<Connection>>,
}

struct Connection {
    client: Client,
    insert: String,
    /// In the order of the statement's parameters.
    columns: Vec<Column>,
    /// Serves the socket until this is dropped.
    _task: JoinSet<Result<(), Error>>,
}

struct Column {
    name: String,
    template: Template,
    is_binary: bool,
}

impl Postgres {
    /// # Errors
    /// What is wrong with the sink.
    pub fn new(sink: &Sink) -> Result<Self, String> {
        let url = sink
            .url
            .as_ref()
            .map(SecretUrl::expose)
            .filter(|url| url.starts_with("postgres://") || url.starts_with("postgresql://"));
        let url = url.ok_or("url: write it as postgres://USER@HOST:PORT/DATABASE")?;
        // The library does not know these two. With `require`, we check everything that they ask for.
        let url = url.replace("sslmode=verify-full", "sslmode=require").replace("sslmode=verify-ca", "sslmode=require");
        let mut config: Config = url.parse().map_err(|error| format!("url: {}", described(&error)))?;
        if config.get_password().is_some() {
            return Err("url: give the password as the secret, where nobody sees it again".into());
        }
        let is_tls = config.get_ssl_mode() == SslMode::Require || sink.ca.is_some() || sink.cert.is_some();
        config.ssl_mode(if is_tls { SslMode::Require } else { SslMode::Disable }).application_name("rollcall");
        if let Some(username) = &sink.username {
            config.user(username);
        }
        if let Some(password) = &sink.secret {
            config.password(password);
        }
        let are_named = !sink.columns.is_empty();
        let named = sink.columns.iter().map(|(name, template)| (&**name, &**template));
        let columns = named.chain(USUAL.into_iter().filter(|_| !are_named)).map(|(name, template)| {
            Ok((name.to_owned(), Template::new(template).map_err(|error| format!("columns: {name}: {error}"))?))
        });
        Ok(Postgres {
            config,
            tls: MakeRustlsConnect::new(tls::client(sink)?),
            table: sink.table.clone().ok_or("a sink of type postgres needs a table")?,
            columns: columns.collect::<Result<_, String>>()?,
            are_named,
            connection: Mutex::default(),
        })
    }

    /// All of them or none.
    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let open = self.connection.lock().take().filter(|connection| !connection.client.is_closed());
        let connection = match open {
            Some(connection) => connection,
            None => self.connect().await.map_err(Outcome::Down)?,
        };
        let inserted = connection.insert(records).await;
        if !matches!(inserted, Err(Outcome::Down(_))) {
            *self.connection.lock() = Some(connection);
        }
        inserted
    }

    async fn connect(&self) -> Result<Connection, String> {
        let (client, socket) = self.config.connect(self.tls.clone()).await.map_err(|error| described(&error))?;
        let task = JoinSet::from_iter([socket]);
        let found =
            client.query_typed(COLUMNS, &[(&self.table, Type::TEXT)]).await.map_err(|error| described(&error))?;
        let (mut columns, mut table, [mut names, mut casts, mut arrays, mut aliases]) =
            (Vec::new(), "", [const { Vec::new() }; 4]);
        for (name, template) in &self.columns {
            let Some(row) = found.iter().find(|row| row.get::<_, &str>(0) == name) else {
                if self.are_named {
                    return Err(format!("the table {} has no column {name}", self.table));
                }
                continue;
            };
            let (number, kind): (_, &str) = (columns.len() + 1, row.get(2));
            table = row.get(3);
            names.push(row.get::<_, String>(1));
            casts.push(format!("c{number}::{kind}"));
            arrays.push(format!("${number}"));
            aliases.push(format!("c{number}"));
            columns.push(Column { name: name.clone(), template: template.clone(), is_binary: kind == "bytea" });
        }
        if columns.is_empty() {
            let usual = USUAL.map(|(name, _)| name).join(", ");
            return Err(format!("the table {} has none of the columns {usual}: name its columns", self.table));
        }
        let [names, casts, arrays, aliases] = [names, casts, arrays, aliases].map(|list| list.join(", "));
        let insert = format!(
            "INSERT INTO {table} ({names}) SELECT {casts} FROM unnest({arrays}) WITH ORDINALITY AS batch({aliases}, n) \
             ORDER BY n ON CONFLICT DO NOTHING"
        );
        Ok(Connection { client, insert, columns, _task: task })
    }
}

impl Destination for Postgres {
    fn batching(&self, _config: &rollcall_config::Sinks) -> Batching {
        Batching::ORDERED_WITH_LINGER
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_async(async move { within(attempt.timeout, self.send_batch(&attempt.records)).await })
    }
}

impl Connection {
    async fn insert(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let arrays: Result<Vec<_>, _> = self.columns.iter().map(|column| column.array(records)).collect();
        let arrays = arrays?;
        let parameters: Vec<_> = arrays.iter().map(|(array, kind)| (&**array as _, kind.clone())).collect();
        // An unnamed statement, which also works through PgBouncer.
        let Err(error) = self.client.query_typed(&self.insert, &parameters).await else { return Ok(()) };
        let is_of_row =
            error.code().is_some_and(|state| ROW_ERRORS.iter().any(|class| state.code().starts_with(class)));
        let why = match error.code() {
            Some(state) => {
                with_content(&format!("the insert failed with SQLSTATE {}", state.code()), &described(&error))
            }
            None => described(&error),
        };
        Err(if is_of_row { Outcome::Refused(why) } else { Outcome::Down(why) })
    }
}

impl Column {
    /// The values of all rows. A variable without a value gives NULL.
    fn array<'a>(&'a self, records: &'a [Arc<Record>]) -> Result<(Box<dyn ToSql + Send + Sync + 'a>, Type), Outcome> {
        let values = records.iter().map(|record| self.template.fill(record));
        if self.is_binary {
            return Ok((Box::new(values.collect::<Vec<_>>()), Type::BYTEA_ARRAY));
        }
        let text = |value: Cow<'_, [u8]>| String::from_utf8(value.into_owned());
        match values.map(|value| value.map(text).transpose()).collect::<Result<Vec<_>, _>>() {
            Ok(texts) => Ok((Box::new(texts), Type::TEXT_ARRAY)),
            Err(_) => {
                Err(Outcome::Refused(format!("the value for {} is not text, and needs a bytea column", self.name)))
            }
        }
    }
}

fn described(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().chars().take(LONGEST_ERROR).collect(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
