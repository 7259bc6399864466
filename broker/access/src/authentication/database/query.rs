//! Splits a configured query into a fixed statement and parameters, so that a client's text is never parsed.
//!
//! An SQL string with placeholders, such as `'device-${username}'`, becomes one parameter as a whole.

use std::net::IpAddr;
use std::sync::Arc;

use rollcall_config::database::DatabaseFormat;
use rollcall_util::template::{Segment, segments};

use super::driver::{BoundQuery, DatabaseKind};
use crate::policy::expand_variables;
use crate::{ClaimedIdentity, PeerCertificate, ProvedIdentity};

/// The placeholders that every query may use.
const COMMON_PLACEHOLDERS: [&str; 5] = ["username", "clientid", "peerhost", "cert_common_name", "cert_subject"];

/// Why a query is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryTemplateError {
    #[error("there is no placeholder ${{{name}}}, only {}", known.join(", "))]
    UnknownPlaceholder { name: String, known: Vec<&'static str> },
    #[error("a quote, a comment or a placeholder is not closed")]
    Unclosed,
    #[error("a placeholder cannot be in backticks, or in a string with a backslash")]
    UnsupportedQuoting,
    #[error("write a placeholder such as ${{username}} instead of {0}, or check access.database.format")]
    PositionalParameter(String),
    #[error("the command must be {}, followed by a key", .0.join(" or "))]
    UnsupportedCommand(&'static [&'static str]),
}

/// What a query reads.
#[derive(Clone, Copy)]
pub enum QueryPurpose {
    Password,
    Superuser,
    Acl,
}

impl QueryPurpose {
    pub fn config_key(self) -> &'static str {
        match self {
            QueryPurpose::Password => "access.database.password_query",
            QueryPurpose::Superuser => "access.database.superuser_query",
            QueryPurpose::Acl => "access.database.acl_query",
        }
    }

    fn extra_placeholder(self, format: DatabaseFormat) -> Option<&'static str> {
        match self {
            QueryPurpose::Password => Some("password"),
            QueryPurpose::Superuser => None,
            QueryPurpose::Acl => (format == DatabaseFormat::GoAuth).then_some("acc"),
        }
    }

    fn redis_commands(self, format: DatabaseFormat) -> &'static [&'static str] {
        match (self, format) {
            (QueryPurpose::Password, DatabaseFormat::Emqx) => &["HMGET", "HGET"],
            (QueryPurpose::Password, DatabaseFormat::GoAuth) | (QueryPurpose::Superuser, _) => &["GET", "HGET"],
            (QueryPurpose::Acl, DatabaseFormat::Emqx) => &["HGETALL"],
            (QueryPurpose::Acl, DatabaseFormat::GoAuth) => &["SUNION", "SMEMBERS"],
        }
    }

    fn required_columns(self, format: DatabaseFormat) -> &'static [&'static [&'static str]] {
        match (self, format) {
            (QueryPurpose::Password, DatabaseFormat::Emqx) => &[&["password_hash", "password"]],
            (QueryPurpose::Acl, DatabaseFormat::Emqx) => &[&["permission"], &["action"], &["topic"]],
            (QueryPurpose::Superuser, _) | (_, DatabaseFormat::GoAuth) => &[],
        }
    }
}

/// The values of the placeholders.
#[derive(Clone, Copy)]
pub struct QueryValues<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub address: IpAddr,
    pub certificate: Option<&'a PeerCertificate>,
}

impl<'a> QueryValues<'a> {
    pub fn for_password_query(claimed: ClaimedIdentity<'a>, password: Option<&'a [u8]>) -> Self {
        let ClaimedIdentity { username, address, certificate, .. } = claimed;
        QueryValues { client_id: claimed.client_id(), username, password, address, certificate }
    }
}

impl<'a> From<ProvedIdentity<'a>> for QueryValues<'a> {
    fn from(client: ProvedIdentity<'a>) -> Self {
        let ProvedIdentity { address, certificate, .. } = client;
        QueryValues { client_id: client.client_id(), username: client.username(), password: None, address, certificate }
    }
}

/// A validated query.
pub struct QueryTemplate {
    purpose: QueryPurpose,
    format: DatabaseFormat,
    statement: Arc<str>,
    /// The text of each parameter, with placeholders.
    parameters: Vec<String>,
    /// The placeholders that the SQL uses elsewhere than on the right of an `=`.
    computed_placeholders: Vec<&'static str>,
    is_write: bool,
}

impl QueryTemplate {
    /// # Errors
    /// Fails if a placeholder, a quote or the Redis command is invalid.
    pub fn parse(
        text: &str,
        purpose: QueryPurpose,
        kind: DatabaseKind,
        format: DatabaseFormat,
    ) -> Result<Self, QueryTemplateError> {
        let (statement, parameters) = match kind {
            DatabaseKind::Redis => split_command(text, purpose.redis_commands(format))?,
            DatabaseKind::Postgres | DatabaseKind::Mysql => split_sql(text, kind == DatabaseKind::Mysql, format)?,
        };
        let known: Vec<_> = COMMON_PLACEHOLDERS.into_iter().chain(purpose.extra_placeholder(format)).collect();
        for segment in parameters.iter().flat_map(|parameter| segments(parameter)) {
            if let Segment::Variable(name) = segment.map_err(|_| QueryTemplateError::Unclosed)?
                && name != "$"
                && !known.contains(&name)
            {
                return Err(QueryTemplateError::UnknownPlaceholder { name: name.to_owned(), known });
            }
        }
        let is_computed = |name: &&str| kind != DatabaseKind::Redis && is_more_than_compared(text, name);
        let computed_placeholders = COMMON_PLACEHOLDERS.into_iter().filter(is_computed).collect();
        let is_write = has_word(&statement, &["into", "update", "delete", "call"]);
        Ok(QueryTemplate { purpose, format, statement: statement.into(), parameters, computed_placeholders, is_write })
    }

    /// Returns whether the value of a placeholder is sent to the database.
    pub fn uses(&self, placeholder: &str) -> bool {
        let mut parts = self.parameters.iter().flat_map(|parameter| segments(parameter));
        parts.any(|part| part == Ok(Segment::Variable(placeholder)))
    }

    /// Returns whether the result may have this column, judging by the text of the query.
    pub fn may_return(&self, column: &str) -> bool {
        let mut selected = words(&self.statement).take_while(|word| !word.eq_ignore_ascii_case("where"));
        self.statement.contains('*')
            || selected.any(|word| word.eq_ignore_ascii_case(column))
            || self.parameters.iter().any(|field| field == column)
    }

    /// Returns whether a client could get the rows of another user by choosing its client id.
    pub fn relies_on_client_id(&self) -> bool {
        self.uses("clientid")
            && (!self.uses("username") || self.has_alternatives() || self.computed_placeholders.contains(&"clientid"))
    }

    /// Returns whether it is SQL that only looks up rows. Without `WHERE` it calls a function, which may write.
    pub fn is_plain_lookup(&self) -> bool {
        !self.is_write && has_word(&self.statement, &["where"])
    }

    /// Returns whether a row may match without matching all placeholders.
    pub fn has_alternatives(&self) -> bool {
        has_word(&self.statement, &["or", "union", "sunion"])
    }

    /// Fills in a client's values. `access` is the value of `${acc}`.
    pub fn bind(&self, values: QueryValues<'_>, access: &str) -> BoundQuery {
        let value = |name: &str| Some(if name == "acc" { access.to_owned() } else { placeholder_value(values, name) });
        BoundQuery {
            config_key: self.purpose.config_key(),
            statement: self.statement.clone(),
            parameters: self.parameters.iter().map(|text| expand_variables(text, value).unwrap_or_default()).collect(),
            client_name: values.username.unwrap_or(values.client_id).to_owned(),
            is_repeatable: !self.is_write && !self.uses("password"),
            required_columns: self.purpose.required_columns(self.format),
        }
    }

    /// Returns whether a wildcard or a level of `topic` may come from the client. A query can build topics from its parameters.
    pub fn may_have_injected_wildcard(&self, values: QueryValues<'_>, topic: &str) -> bool {
        COMMON_PLACEHOLDERS.into_iter().filter(|name| self.uses(name)).any(|name| {
            let value = placeholder_value(values, name).trim().to_lowercase();
            if self.computed_placeholders.contains(&name) {
                // Any part of the value may be in the topic.
                ['+', '#', '/'].into_iter().any(|special| value.contains(special) && topic.contains(special))
            } else {
                // The topic may be built from a column that equals the value.
                value.contains(['+', '#']) && topic.to_lowercase().contains(&value)
            }
        })
    }
}

fn words(sql: &str) -> impl Iterator<Item = &str> {
    sql.split(|character: char| !character.is_alphanumeric() && character != '_')
}

fn has_word(sql: &str, wanted: &[&str]) -> bool {
    words(sql).any(|word| wanted.iter().any(|wanted| word.eq_ignore_ascii_case(wanted)))
}

/// Returns whether a placeholder appears in `sql` without an `=` before it.
fn is_more_than_compared(sql: &str, name: &str) -> bool {
    let placeholder = format!("${{{name}}}");
    sql.match_indices(&placeholder)
        .any(|(start, _)| !sql[..start].trim_end_matches(['\'', '"']).trim_end().ends_with('='))
}

/// Returns the client's value for a placeholder, or the empty string if it has none.
fn placeholder_value(values: QueryValues<'_>, name: &str) -> String {
    let value = match name {
        "username" => values.username.map(str::to_owned),
        "clientid" => Some(values.client_id.to_owned()),
        "password" => values.password.map(|password| String::from_utf8_lossy(password).into_owned()),
        "peerhost" => Some(values.address.to_canonical().to_string()),
        "cert_common_name" => values.certificate.map(|peer| peer.common_name.clone()),
        "cert_subject" => values.certificate.map(|peer| peer.subject().to_owned()),
        _ => None,
    };
    value.unwrap_or_default()
}

/// Splits a Redis command into its name and its arguments, which may be quoted.
fn split_command(text: &str, allowed: &'static [&'static str]) -> Result<(String, Vec<String>), QueryTemplateError> {
    let mut words = Vec::new();
    let mut rest = text.trim();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' | '\'' => rest[1..].split_once(first).ok_or(QueryTemplateError::Unclosed)?,
            _ => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word.to_owned());
        rest = after.trim_start();
    }
    let name = words.first().map(|name| name.to_uppercase()).unwrap_or_default();
    if words.len() < 2 || !allowed.contains(&name.as_str()) {
        return Err(QueryTemplateError::UnsupportedCommand(allowed));
    }
    Ok((name, words.split_off(1)))
}

/// Replaces the placeholders in SQL with the database's parameter markers.
fn split_sql(text: &str, is_mysql: bool, format: DatabaseFormat) -> Result<(String, Vec<String>), QueryTemplateError> {
    let mut statement = String::new();
    let mut parameters = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest, is_mysql).ok_or(QueryTemplateError::Unclosed)?);
        rest = after;
        let parameter = match token.as_bytes() {
            [b'$', b'{', ..] => token.to_owned(),
            [b'\'' | b'"' | b'`', ..] if token.contains("${") => unquote(token)?,
            [b'?'] if is_mysql => positional_placeholder(token, parameters.len() + 1, format)?,
            [b'$', digit] if !is_mysql => positional_placeholder(token, usize::from(*digit - b'0'), format)?,
            _ => {
                statement.push_str(token);
                continue;
            }
        };
        parameters.push(parameter);
        let marker = if is_mysql { "?".to_owned() } else { format!("${}", parameters.len()) };
        statement.push_str(&marker);
    }
    Ok((statement, parameters))
}

/// Returns the length of the placeholder, string, comment or other character at the start of `sql`, if it is complete.
fn token_length(sql: &str, is_mysql: bool) -> Option<usize> {
    let line_length = || sql.find('\n').unwrap_or(sql.len());
    match sql.as_bytes() {
        [b'$', b'{', ..] => Some(sql.find('}')? + 1),
        [b'$', b'0'..=b'9', ..] => Some(2),
        [b'/', b'*', ..] => Some(sql.find("*/")? + 2),
        [b'-', b'-', ..] => Some(line_length()),
        [b'#', ..] if is_mysql => Some(line_length()),
        [b'\'' | b'"' | b'`', ..] => quoted_length(sql.as_bytes(), is_mysql),
        _ => sql.chars().next().map(char::len_utf8),
    }
}

fn quoted_length(sql: &[u8], has_backslash_escapes: bool) -> Option<usize> {
    let quote = sql[0];
    let mut index = 1;
    loop {
        let byte = *sql.get(index)?;
        if byte == quote && sql.get(index + 1) != Some(&quote) {
            return Some(index + 1);
        }
        let is_escape = byte == quote || (byte == b'\\' && has_backslash_escapes);
        index += if is_escape { 2 } else { 1 };
    }
}

fn unquote(token: &str) -> Result<String, QueryTemplateError> {
    let quote = &token[..1];
    if quote == "`" || token.contains('\\') {
        return Err(QueryTemplateError::UnsupportedQuoting);
    }
    Ok(token[1..token.len() - 1].replace(&quote.repeat(2), quote))
}

/// Returns the placeholder for a parameter of go-auth, which are numbered from 1.
fn positional_placeholder(token: &str, number: usize, format: DatabaseFormat) -> Result<String, QueryTemplateError> {
    match number {
        1 if format == DatabaseFormat::GoAuth => Ok("${username}".to_owned()),
        2 if format == DatabaseFormat::GoAuth => Ok("${acc}".to_owned()),
        _ => Err(QueryTemplateError::PositionalParameter(token.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::DatabaseFormat::{Emqx, GoAuth};
    use super::DatabaseKind::{Mysql, Postgres, Redis};
    use super::*;

    #[test]
    fn client_text_is_only_in_parameters() {
        let address = [127, 0, 0, 1].into();
        let values = QueryValues { client_id: "c", username: Some("a' b"), password: None, address, certificate: None };
        for (kind, format, text, statement, parameters) in [
            (Postgres, Emqx, "${username}, 'it''s ${clientid}', 'é?'", "$1, $2, 'é?'", ["a' b", "it's c"]),
            (Postgres, Emqx, "\"${username}\" -- it's\n${peerhost}", "$1 -- it's\n$2", ["a' b", "127.0.0.1"]),
            (Mysql, Emqx, r"'\'', '${username}' /* ? */ ${clientid}", r"'\'', ? /* ? */ ?", ["a' b", "c"]),
            (Postgres, GoAuth, "$2, $1", "$1, $2", ["4", "a' b"]),
            (Mysql, GoAuth, "?, ?", "?, ?", ["a' b", "4"]),
            (Redis, GoAuth, "sunion u:${username} 'x y'", "SUNION", ["u:a' b", "x y"]),
        ] {
            let query = QueryTemplate::parse(text, QueryPurpose::Acl, kind, format).unwrap().bind(values, "4");
            assert_eq!(&*query.statement, statement);
            assert_eq!(query.parameters, parameters);
        }
    }

    #[test]
    fn topics_that_a_query_builds_take_no_wildcard_or_level_from_the_client() {
        let built = "SELECT 's/' || split_part(${clientid}, '-', 2) || '/#'";
        let stored = "SELECT topic FROM acl WHERE id = '${clientid}'";
        for (text, client_id, topic, is_injected) in [
            (built, "pump-1", "s/1/#", false),
            (built, "pump-+", "s/+/#", true),
            (built, "pump-1/cmd", "s/1/cmd/#", true),
            (stored, "site/pump+1", "public/+/#", false),
        ] {
            let address = [127, 0, 0, 1].into();
            let values = QueryValues { client_id, username: None, password: None, address, certificate: None };
            let query = QueryTemplate::parse(text, QueryPurpose::Acl, Postgres, Emqx).unwrap();
            assert_eq!(query.may_have_injected_wildcard(values, topic), is_injected, "{client_id}");
        }
    }

    #[test]
    fn invalid_query_is_rejected_with_the_cause() {
        for (kind, text, cause) in [
            (Postgres, "name = ${user}", "no placeholder ${user}"),
            (Postgres, "name = '${username}", "not closed"),
            (Postgres, "name = $1", "instead of $1"),
            (Mysql, "FROM `${username}`", "backticks"),
            (Redis, "DEL ${username}", "HMGET or HGET"),
        ] {
            let Err(error) = QueryTemplate::parse(text, QueryPurpose::Password, kind, Emqx) else { panic!("{text}") };
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
