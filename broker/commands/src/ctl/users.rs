//! The `users` commands, including the import from CSV and Mosquitto password files.

mod upload;

use std::collections::HashSet;
use std::error::Error;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use rollcall_access::spreadsheet::credentials::{ambiguous_line, is_header, name_column, secret_column};
use rollcall_access::spreadsheet::{CsvRow, CsvTable};
use rollcall_access::{MAX_NAME_CHARS, hash, mosquitto};
use rollcall_api::users::NO_TENANT;
use rollcall_api::users::{MqttUserView, SetUserRequest};
use rollcall_proto::tenant::{InvalidTenantName, Tenant};
use rollcall_util::percent;
use rollcall_util::text::escape_controls;
use serde_json::json;

use super::client::AdminClient;
use super::error::CtlError;
use super::input::{read_secret, read_text_file};
use crate::terminal::{TextTable, columns, format_count_were, progress_bar};

/// The longest password that fits into a CONNECT packet.
const MAX_PASSWORD_BYTES: usize = 65_535;

/// A user parsed from one line of an import file.
struct UserLine {
    line: usize,
    name: String,
    credentials: SetUserRequest,
}

impl UserLine {
    /// Checks the limits that apply in every file format, so that the node refuses no user halfway through an import.
    fn check(&self) -> Result<(), UserLineError> {
        if self.name.chars().count() > MAX_NAME_CHARS || self.name.contains(char::is_control) {
            return Err(UserLineError::InvalidName);
        }
        let secret = self.credentials.password.as_ref().or(self.credentials.password_hash.as_ref());
        if secret.is_some_and(|secret| secret.len() > MAX_PASSWORD_BYTES) {
            return Err(UserLineError::PasswordTooLong);
        }
        let tenant = self.credentials.tenant.as_deref().filter(|name| *name != NO_TENANT);
        tenant.map(Tenant::parse).transpose()?;
        Ok(())
    }

    fn put_into(&mut self, tenant: &str) -> Result<(), InvalidUserLine> {
        let is_same = self.credentials.tenant.get_or_insert_with(|| tenant.to_owned()) == tenant;
        if is_same { Ok(()) } else { Err(InvalidUserLine { line: self.line, cause: UserLineError::OtherTenant }) }
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// List all users by name
    List {
        /// Only users that have never connected, including those in a users file
        #[arg(long)]
        never_connected: bool,
    },
    /// Show a user
    Show { username: String },
    /// Create a user, or change a user's password
    ///
    /// Prompts for the password on a terminal, and otherwise reads it from standard input. A password hash is accepted
    /// too: `$argon2id$…`, bcrypt, or Mosquitto's `$7$…`. Options that are left out keep their values: turn one off
    /// with `--superuser=false`.
    Set {
        username: String,
        /// Also allow the user to authenticate with SCRAM-SHA-256 (MQTT 5.0)
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        scram: Option<bool>,
        /// Allow the user to publish, subscribe and receive regardless of the policies
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        superuser: Option<bool>,
        /// Take the user out of its tenant. --tenant puts it into one
        #[arg(long, conflicts_with = "tenant")]
        no_tenant: bool,
    },
    /// Remove a user, and disconnect its clients
    Remove { username: String },
    /// Create or update many users from a CSV file with lines `username,password`, or from a Mosquitto password file
    ///
    /// A line may have a password hash instead of a password. Use `-` to read standard input. A column `tenant` gives each user's
    /// tenant, or `/` for none.
    Import {
        file: PathBuf,
        #[command(flatten)]
        hash_format: HashFormatArgs,
        /// Treat the first line as a header
        #[arg(long, conflicts_with = "no_header")]
        header: bool,
        /// Treat every line as a user, even if it looks like a header
        #[arg(long)]
        no_header: bool,
    },
}

/// A parsed import file.
struct UserFile {
    users: Vec<UserLine>,
    /// The number of the line that was treated as the header.
    header_line: Option<usize>,
    /// The named columns that mean nothing to the import. One of them may be a misspelled `tenant`.
    ignored_columns: Vec<String>,
}

/// The options that describe hexadecimal password hashes, as in EMQX's files.
#[derive(Debug, Default, Args)]
pub(super) struct HashFormatArgs {
    /// The hash function of hexadecimal hashes with a `salt` column, as EMQX exports them
    #[arg(long, value_name = "FUNCTION", value_parser = ["md5", "sha1", "sha224", "sha256", "sha384", "sha512"], requires = "mixing")]
    hash: Option<String>,
    /// Whether the salt was put before or after the password
    #[arg(long, value_name = "POSITION", value_parser = ["prefix", "suffix"], requires = "hash", group = "mixing")]
    salt: Option<String>,
    /// The number of iterations, if the hashes are PBKDF2
    #[arg(long, value_name = "NUMBER", requires = "hash", group = "mixing")]
    iterations: Option<u32>,
}

impl HashFormatArgs {
    /// Combines a hexadecimal hash and its salt into the `password_hash` format of the API.
    fn encode_hash(&self, hex_digest: &str, salt: &str) -> Result<String, UserLineError> {
        let prefix = match (&self.hash, &self.salt, self.iterations) {
            (Some(function), Some(position), _) => format!("$salted-{function}${position}"),
            (Some(function), None, Some(iterations)) => format!("$pbkdf2-{function}${iterations}"),
            _ => return Err(UserLineError::UnknownHashFormat),
        };
        let bytes = hex::decode(hex_digest).map_err(|_| UserLineError::HashNotHexadecimal)?;
        Ok(format!("{prefix}${}${}", BASE64_STANDARD.encode(salt), BASE64_STANDARD.encode(bytes)))
    }
}

impl AdminClient<'_> {
    pub(super) fn run_users(&self, command: &UserCommand) -> Result<(), CtlError> {
        match command {
            UserCommand::List { never_connected: true } => self.list_never_connected_users(),
            UserCommand::List { never_connected: false } => {
                self.print_list_with_tenants("users", &columns!(MqttUserView: username, tenant), |user| {
                    user.tenant.is_some()
                })
            }
            UserCommand::Show { username } => self.show_entry("users", username),
            UserCommand::Set { username, scram, superuser, no_tenant } => {
                if self.dry_run {
                    return self.dry_run_entry("users", username, None);
                }
                let tenant = self.tenant.or(no_tenant.then_some(NO_TENANT)).map(str::to_owned);
                let user =
                    SetUserRequest { scram: *scram, tenant, ..user_request(&prompt_password(username)?, *superuser) };
                self.put_and_confirm(&merge_path(username), username, &user)
            }
            UserCommand::Remove { username } => self.remove_entry("users", username),
            UserCommand::Import { file, hash_format, header, no_header } => {
                self.import_users(file, hash_format, (header | no_header).then_some(*header))
            }
        }
    }

    fn list_never_connected_users(&self) -> Result<(), CtlError> {
        let users: Vec<MqttUserView> = self.collect_items("users", "&never_connected=true")?;
        let mut columns = Vec::from(columns!(MqttUserView: username));
        if users.iter().any(|user| user.tenant.is_some()) {
            columns.extend(columns!(MqttUserView: tenant));
        }
        if users.iter().any(|user| user.file.is_some()) {
            columns.extend(columns!(MqttUserView: file));
        }
        self.print_table_or_hint(&TextTable::from_items(&users, &columns), "no user is left that has never connected");
        Ok(())
    }

    /// Imports a file. It is validated completely before the first user is sent.
    fn import_users(
        &self,
        file: &Path,
        hash_format: &HashFormatArgs,
        has_header: Option<bool>,
    ) -> Result<(), CtlError> {
        let name = file.display().to_string();
        let invalid_line = |InvalidUserLine { line, cause }| CtlError::InvalidLine {
            file: name.clone(),
            line,
            reason: cause.to_string(),
        };
        let text = read_text_file(file)?;
        let UserFile { mut users, header_line, ignored_columns } =
            parse_user_file(&text, hash_format, has_header).map_err(invalid_line)?;
        if let Some(tenant) = self.tenant {
            users.iter_mut().try_for_each(|user| user.put_into(tenant)).map_err(invalid_line)?;
        }
        let bar = progress_bar(users.len() as u64, "{wide_bar} {pos} of {len} users, {eta} left");
        let result = self.upload_users(&users, &|| bar.inc(1));
        // Read the position first, because finishing the bar sets it to the end.
        let imported = bar.position();
        bar.finish_and_clear();
        let stopped = |(line, cause)| CtlError::ImportAborted {
            file: name,
            line,
            cause: Box::new(cause),
            imported,
            total: users.len(),
        };
        result.map_err(stopped)?;
        let names: Vec<&str> = users.iter().map(|user| user.name.as_str()).collect();
        let summary = json!({
            "entered": users.len(),
            "usernames": names,
            "header_line": header_line,
            "ignored_columns": ignored_columns,
        });
        self.print_json_or(&summary, || print_summary(&names, header_line, &ignored_columns));
        Ok(())
    }
}

/// Returns the path at which a user keeps the fields that a request leaves out.
fn merge_path(username: &str) -> String {
    format!("users/{}?merge=true", percent::encode(username))
}

fn print_summary(names: &[&str], header_line: Option<usize>, ignored_columns: &[String]) {
    const MAX_LISTED_NAMES: usize = 20;
    println!("{} imported", format_count_were(names.len() as u64, "user"));
    names.iter().take(MAX_LISTED_NAMES).for_each(|name| println!("  {}", escape_controls(name)));
    if names.len() > MAX_LISTED_NAMES {
        println!("  and {} more; --json lists all", names.len() - MAX_LISTED_NAMES);
    }
    if let Some(line) = header_line {
        println!("line {line} was read as the names of the columns");
    }
    if !ignored_columns.is_empty() {
        println!("these columns were ignored: {}", escape_controls(&ignored_columns.join(", ")));
    }
}

/// Builds the request body for a user. `secret` is a password or a password hash.
fn user_request(secret: &str, superuser: Option<bool>) -> SetUserRequest {
    let is_hash = hash::has_hash_prefix(secret);
    SetUserRequest {
        password: (!is_hash).then(|| secret.to_owned()),
        password_hash: is_hash.then(|| secret.to_owned()),
        scram: None,
        superuser,
        tenant: None,
    }
}

/// Reads a password, and on a terminal asks to confirm it. It is never an argument, because other users of the machine
/// could read that.
fn prompt_password(username: &str) -> Result<String, CtlError> {
    let password = read_secret(&format!("password of {username}"))?;
    if !io::stdin().is_terminal() || read_secret("repeat the password")? == password {
        Ok(password)
    } else {
        Err(CtlError::PasswordsDiffer)
    }
}

/// The first invalid line of an import file.
#[derive(Debug)]
struct InvalidUserLine {
    line: usize,
    cause: UserLineError,
}

/// Why a line of an import file is invalid.
#[derive(Debug, thiserror::Error)]
enum UserLineError {
    #[error(
        "this line could be a user, or not: add --header if the first line names the columns, or --no-header if \
         every line is a user"
    )]
    AmbiguousHeader,
    #[error("this is not username,password")]
    MissingColumn,
    #[error(
        "there are more than two columns: name them in the first line, such as username,password, or put passwords \
         that contain a comma in double quotes"
    )]
    TooManyColumns,
    #[error("neither the username nor the password may be empty")]
    EmptyField,
    #[error("a name has at most {MAX_NAME_CHARS} characters and no control characters")]
    InvalidName,
    #[error("a password has at most {MAX_PASSWORD_BYTES} bytes")]
    PasswordTooLong,
    #[error("{0}; write {NO_TENANT} for a user without a tenant")]
    InvalidTenant(#[from] InvalidTenantName),
    #[error("its tenant is not the one in --tenant")]
    OtherTenant,
    #[error("this user is in the file twice")]
    DuplicateUser,
    #[error("say how this hash was made: give --hash, and --salt or --iterations")]
    UnknownHashFormat,
    #[error("the hash is not hexadecimal")]
    HashNotHexadecimal,
    /// The parser of password hashes or of Mosquitto's file has rejected the line.
    #[error(transparent)]
    InvalidCredentials(Box<dyn Error + Send + Sync>),
}

/// Parses a Mosquitto password file or a CSV file. `has_header` is `Some` if `--header` or `--no-header` was given.
fn parse_user_file(
    text: &str,
    hash_format: &HashFormatArgs,
    has_header: Option<bool>,
) -> Result<UserFile, InvalidUserLine> {
    let first = mosquitto::content_lines(text).next().and_then(|(_, line)| line.split_once(':'));
    let file = if first.is_some_and(|(_, rest)| hash::has_hash_prefix(rest.trim())) {
        users_from_password_file(text)?
    } else {
        users_from_table(read_table(text, has_header)?, hash_format)?
    };
    for user in &file.users {
        user.check().map_err(|cause| InvalidUserLine { line: user.line, cause })?;
    }
    Ok(file)
}

fn users_from_password_file(text: &str) -> Result<UserFile, InvalidUserLine> {
    let accounts = mosquitto::parse_password_file(text).map_err(|error| InvalidUserLine {
        line: error.line,
        cause: UserLineError::InvalidCredentials(error.reason.into()),
    })?;
    let users = mosquitto::content_lines(text).zip(accounts);
    let users = users.map(|((line, _), (name, account))| UserLine {
        line,
        name,
        credentials: user_request(account.password_hash(), None),
    });
    Ok(UserFile { users: users.collect(), header_line: None, ignored_columns: Vec::new() })
}

fn read_table(text: &str, has_header: Option<bool>) -> Result<CsvTable, InvalidUserLine> {
    if has_header == Some(false) {
        return Ok(CsvTable::parse(text, |_| false));
    }
    let table = CsvTable::parse(text, is_header);
    match (has_header, ambiguous_line(&table)) {
        (None, Some(line)) => Err(InvalidUserLine { line, cause: UserLineError::AmbiguousHeader }),
        (Some(true), _) if table.header_line.is_none() => Ok(CsvTable::parse(text, |columns| columns.len() > 1)),
        _ => Ok(table),
    }
}

/// Names the columns that are not `used`. One without a name is given by its number, if it has any value.
fn ignored_columns(table: &CsvTable, used: &[Option<usize>]) -> Vec<String> {
    let has_value = |at: usize| table.rows.iter().any(|row| row.cells.get(at).is_some_and(|cell| !cell.is_empty()));
    let unused = table.columns.iter().enumerate().filter(|(at, _)| !used.contains(&Some(*at)));
    let describe = |(at, name): (usize, &String)| {
        if name.is_empty() { has_value(at).then(|| format!("number {}", at + 1)) } else { Some(name.clone()) }
    };
    unused.filter_map(describe).collect()
}

fn users_from_table(table: CsvTable, hash_format: &HashFormatArgs) -> Result<UserFile, InvalidUserLine> {
    let column_index =
        |columns: &[String], names: &[&str]| columns.iter().position(|column| names.contains(&column.as_str()));
    let salt_at = column_index(&table.columns, &["salt"]);
    let superuser_at = column_index(&table.columns, &["superuser", "issuperuser"]);
    let tenant_at = column_index(&table.columns, &["tenant"]);
    let named_secret = secret_column(&table.columns);
    let name_at = name_column(&table.columns).unwrap_or(usize::from(named_secret == Some(0)));
    let secret_at = named_secret.unwrap_or(usize::from(name_at == 0));
    let width = table.columns.len().max(2);
    let ignored_columns = ignored_columns(&table, &[Some(name_at), Some(secret_at), salt_at, superuser_at, tenant_at]);
    let mut seen_names = HashSet::new();
    let mut users = Vec::new();
    for CsvRow { line, cells } in table.rows {
        let line_error = |cause| InvalidUserLine { line, cause };
        let (Some(name), Some(secret)) = (cells.get(name_at), cells.get(secret_at)) else {
            return Err(line_error(UserLineError::MissingColumn));
        };
        // Hashes may contain commas and are often not quoted, so extra cells are joined back into the hash.
        let extra_cells = cells.len().saturating_sub(width);
        if extra_cells > 0 && !secret.starts_with('$') {
            return Err(line_error(UserLineError::TooManyColumns));
        }
        let mut secret = cells[secret_at..=secret_at + extra_cells].join(&table.separator.to_string());
        if name.is_empty() || secret.is_empty() {
            return Err(line_error(UserLineError::EmptyField));
        }
        if !seen_names.insert(name.clone()) {
            return Err(line_error(UserLineError::DuplicateUser));
        }
        let cell = |at: Option<usize>| {
            at.and_then(|at| cells.get(if at > secret_at { at + extra_cells } else { at })).map_or("", String::as_str)
        };
        if !hash::has_hash_prefix(&secret) && (salt_at.is_some() || hash_format.hash.is_some()) {
            secret = hash_format.encode_hash(&secret, cell(salt_at)).map_err(line_error)?;
        }
        if hash::has_hash_prefix(&secret) {
            hash::check(&secret).map_err(|error| line_error(UserLineError::InvalidCredentials(error.into())))?;
        }
        let superuser = cell(superuser_at).eq_ignore_ascii_case("true") || cell(superuser_at) == "1";
        users.push(UserLine {
            line,
            name: name.clone(),
            credentials: SetUserRequest {
                tenant: tenant_at.map(|_| cell(tenant_at).trim().to_owned()),
                ..user_request(&secret, superuser_at.map(|_| superuser))
            },
        });
    }
    Ok(UserFile { users, header_line: table.header_line, ignored_columns })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn parse_users(text: &str) -> Result<Vec<(String, Value)>, (usize, String)> {
        parse_user_file(text, &HashFormatArgs::default(), None)
            .map_err(|error| (error.line, error.cause.to_string()))
            .map(|file| file.users.into_iter().map(|user| (user.name, json!(user.credentials))).collect())
    }

    #[test]
    fn csv_quoting_blank_lines_and_unquoted_hashes_are_accepted() {
        let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0$MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE";
        let text =
            format!("username,password\r\na,b\r\n\r\npump 7,{hash}\n\"x,y\",\"say \"\"hi\"\", then go\"\nz,\"half\n");
        let password = |name: &str, password: &str| (name.to_owned(), json!({ "password": password }));
        let expected = [
            password("a", "b"),
            ("pump 7".to_owned(), json!({ "password_hash": hash })),
            password("x,y", "say \"hi\", then go"),
            password("z", "\"half"),
        ];
        assert_eq!(parse_users(&text).expect("failed to parse users"), expected);
    }

    #[test]
    fn columns_are_matched_by_header_and_extra_ones_ignored() {
        let eve = [("eve".to_owned(), json!({ "password": "s3cret" }))];
        for text in [
            "\"username\",\"password\"\neve,s3cret",
            "Password;Comment;User name\ns3cret;of the plant;eve",
            "eve;s3cret",
            "device_id,password\neve,s3cret",
            "Name;Benutzername;Passwort\nEve E.;eve;s3cret",
        ] {
            assert_eq!(parse_users(text).expect(text), eve, "{text}");
        }
        let demoted = [("eve".to_owned(), json!({ "password": "s3cret", "superuser": false }))];
        assert_eq!(parse_users("user_id,password,is_superuser\neve,s3cret,false").unwrap(), demoted);
        assert_eq!(parse_users("eve,s3cret,false").expect_err("an unnamed third column must be rejected").0, 1);
        assert!(parse_users("username,password_hash,salt\neve,abc,def").is_err());
    }

    #[test]
    fn ignored_columns_are_named() {
        let text = "username,Tennant,password,superuser,,\neve,acme,s3cret,false,,x";
        let file = parse_user_file(text, &HashFormatArgs::default(), None).expect("failed to parse users");
        assert_eq!(file.ignored_columns, ["tennant", "number 6"]);
    }

    #[test]
    fn ambiguous_header_is_rejected_unless_a_flag_resolves_it() {
        let text = "meter,password\neve,s3cret";
        assert_eq!(parse_users(text), Err((1, UserLineError::AmbiguousHeader.to_string())));
        let names = |has_header| {
            let file =
                parse_user_file(text, &HashFormatArgs::default(), Some(has_header)).expect("failed to parse users");
            file.users.into_iter().map(|user| user.name).collect::<Vec<_>>()
        };
        assert_eq!(names(true), ["eve"]);
        assert_eq!(names(false), ["meter", "eve"]);
    }

    #[test]
    fn user_that_a_node_would_refuse_invalidates_the_file() {
        let hash = "$2b$04$6pR11ENG7uX1Qhjf1IJUeOwngbmbl8npgyL2tdskSF19vzQRrGZfq";
        for name in ["n".repeat(MAX_NAME_CHARS + 1), "a\u{1b}b".to_owned()] {
            for text in [format!("username,password\neve,b\n{name},c"), format!("a:{hash}\nb:{hash}\n{name}:{hash}")] {
                assert_eq!(parse_users(&text), Err((3, UserLineError::InvalidName.to_string())));
            }
        }
        let text = format!("username,password\neve,{}", "p".repeat(MAX_PASSWORD_BYTES + 1));
        assert_eq!(parse_users(&text), Err((2, UserLineError::PasswordTooLong.to_string())));
    }

    #[test]
    fn invalid_line_is_reported_with_its_number() {
        for (text, line) in [("a,b\nnonsense", 2), ("a,b\n\na,c", 3), (",b", 1), ("a,", 1)] {
            assert_eq!(parse_users(text).expect_err(text).0, line, "{text}");
        }
    }
}
