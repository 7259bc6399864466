//! Reads the users of an import from a CSV file or a Mosquitto password file. What could be read in several ways is refused.

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::error::Error;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use rollcall_access::spreadsheet::credentials::{
    AmbiguousColumn, ExportedValueError, ambiguous_line, check_exported_value, is_hash_column, is_header, is_null,
    is_salt_column, name_column, only_column, secret_column,
};
use rollcall_access::spreadsheet::{CsvError, CsvErrorKind, CsvRow, CsvTable};
use rollcall_access::{MAX_NAME_CHARS, hash, mosquitto};
use rollcall_api::users::{NO_TENANT, SetUserRequest};
use rollcall_proto::tenant::{InvalidTenantName, Tenant};

use super::user_request;

/// The longest password that fits into a CONNECT packet.
const MAX_PASSWORD_BYTES: usize = 65_535;
/// How the hashes of mosquitto-go-auth and PostgreSQL begin, which [`hash::has_hash_prefix`] does not know.
const UNSUPPORTED_HASH_PREFIXES: [&str; 2] = ["PBKDF2$", "SCRAM-SHA-256$"];

/// A user parsed from one line of an import file.
pub(super) struct UserLine {
    pub line: usize,
    pub name: String,
    pub credentials: SetUserRequest,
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

    /// Returns whether the password has the form of a hexadecimal digest. Random passwords often have it too.
    pub fn may_have_hash_as_password(&self) -> bool {
        let password = self.credentials.password.as_deref().unwrap_or_default();
        matches!(password.len(), 32 | 40 | 56 | 64 | 96 | 128) && password.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    pub fn put_into(&mut self, tenant: &str) -> Result<(), InvalidUserLine> {
        let is_same = self.credentials.tenant.get_or_insert_with(|| tenant.to_owned()) == tenant;
        if is_same { Ok(()) } else { Err(InvalidUserLine { line: self.line, cause: UserLineError::OtherTenant }) }
    }
}

/// A parsed import file.
pub(super) struct UserFile {
    pub users: Vec<UserLine>,
    /// The number of the line that was treated as the header.
    pub header_line: Option<usize>,
    /// The lines above the header.
    pub skipped_lines: Vec<usize>,
    /// The named columns that mean nothing to the import. One of them may be a misspelled `tenant`.
    pub ignored_columns: Vec<String>,
}

/// The options that describe hexadecimal password hashes, as in EMQX's files.
#[derive(Debug, Default, Args)]
pub(in crate::ctl) struct HashFormatArgs {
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

/// The first invalid line of an import file.
#[derive(Debug)]
pub(super) struct InvalidUserLine {
    pub line: usize,
    pub cause: UserLineError,
}

impl From<CsvError> for InvalidUserLine {
    fn from(CsvError { line, kind }: CsvError) -> Self {
        InvalidUserLine { line, cause: kind.into() }
    }
}

/// Why a line of an import file is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum UserLineError {
    #[error(
        "this line could be a user, or not: remove it if it is a title or a further header, add --header if the first \
         line names the columns, or add --no-header if every line is a user"
    )]
    AmbiguousHeader,
    #[error(transparent)]
    Csv(#[from] CsvErrorKind),
    #[error(transparent)]
    AmbiguousColumn(#[from] AmbiguousColumn),
    #[error("it is unclear which columns have the users: call them username and password")]
    UnknownColumns,
    #[error(transparent)]
    ExportedValue(#[from] ExportedValueError),
    #[error("this is SQL, or has single quotes around its values: export the table as CSV")]
    SingleQuotes,
    #[error("superuser must be true or false, t or f, yes or no, or 1 or 0")]
    InvalidSuperuser,
    #[error("the tenant is NULL: write {NO_TENANT} for a user without a tenant")]
    NullTenant,
    #[error("this is not username,password, or it has fewer values than the header has columns")]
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
    #[error("a password must not have a line break: check the double quotes")]
    LineBreakInPassword,
    #[error("the salt is written as a database's binary value: export it as text")]
    BinarySalt,
    #[error("this is a password hash in a format that cannot be imported from a table")]
    UnsupportedHash,
    #[error(
        "the header says that this is a hash: give --hash with --salt or --iterations to say how it was made (without \
         a salt, either --salt will do)"
    )]
    UnknownHashFormat,
    #[error("the hash is not hexadecimal")]
    HashNotHexadecimal,
    /// The parser of password hashes or of Mosquitto's file has rejected the line.
    #[error(transparent)]
    InvalidCredentials(Box<dyn Error + Send + Sync>),
}

/// Parses a Mosquitto password file or a CSV file. `has_header` is `Some` if `--header` or `--no-header` was given.
pub(super) fn parse_user_file(
    text: &str,
    hash_format: &HashFormatArgs,
    has_header: Option<bool>,
) -> Result<UserFile, InvalidUserLine> {
    let first = mosquitto::content_lines(text).next().and_then(|(_, line)| line.split_once(':'));
    let file = if first.is_some_and(|(_, rest)| hash::has_hash_prefix(rest.trim())) {
        users_from_password_file(text)?
    } else {
        users_from_table(&read_table(text, has_header)?, hash_format)?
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
    Ok(UserFile { users: users.collect(), header_line: None, skipped_lines: Vec::new(), ignored_columns: Vec::new() })
}

fn read_table(text: &str, has_header: Option<bool>) -> Result<CsvTable<'_>, InvalidUserLine> {
    let table = CsvTable::parse(text, |columns| has_header != Some(false) && is_header(columns));
    let has_no_certain_header = || match &table {
        Ok(table) => table.header.is_none() || ambiguous_line(table).is_some(),
        Err(error) => error.kind == CsvErrorKind::AmbiguousSeparator,
    };
    let table = if has_header == Some(true) && has_no_certain_header() {
        // A spreadsheet pads a title with empty cells.
        CsvTable::parse(text, |columns| columns.iter().filter(|column| !column.is_empty()).count() > 1)?
    } else {
        table?
    };
    match ambiguous_line(&table).filter(|_| has_header != Some(false)) {
        Some(line) => Err(InvalidUserLine { line, cause: UserLineError::AmbiguousHeader }),
        None => Ok(table),
    }
}

fn users_from_table(table: &CsvTable<'_>, hash_format: &HashFormatArgs) -> Result<UserFile, InvalidUserLine> {
    let header_line = table.header.as_ref().map(|header| header.line);
    let layout = UserColumns::find(table).map_err(|cause| InvalidUserLine { line: header_line.unwrap_or(1), cause })?;
    let mut seen_names = HashSet::new();
    let mut users = Vec::new();
    for row in &table.rows {
        let line_error = |cause| InvalidUserLine { line: row.line, cause };
        let user = layout.read_user(row, hash_format).map_err(line_error)?;
        if !seen_names.insert(user.name.clone()) {
            return Err(line_error(UserLineError::DuplicateUser));
        }
        users.push(user);
    }
    Ok(UserFile {
        users,
        header_line,
        skipped_lines: table.skipped_lines(),
        ignored_columns: layout.ignored_columns(table),
    })
}

/// Where the rows of a table have which value.
struct UserColumns {
    name: usize,
    secret: usize,
    salt: Option<usize>,
    superuser: Option<usize>,
    tenant: Option<usize>,
    count: usize,
    separator: char,
    /// Whether the header says that the secrets are hashes.
    has_hashes: bool,
}

impl UserColumns {
    fn find(table: &CsvTable<'_>) -> Result<Self, UserLineError> {
        let columns = &table.columns;
        let count = columns.len().max(2);
        let name = name_column(columns)?;
        let secret = secret_column(columns)?;
        let salt = only_column(columns, "salt", is_salt_column)?;
        let superuser = only_column(columns, "superuser", |column| matches!(column, "superuser" | "issuperuser"))?;
        let tenant = only_column(columns, "tenant", |column| column == "tenant")?;
        // Columns with unknown names are taken in their order, but only if there is no choice among them.
        let named = [name, secret, salt, superuser, tenant];
        let others: Vec<usize> = (0..count).filter(|at| !named.contains(&Some(*at))).collect();
        let (name, secret) = match (name, secret, &others[..]) {
            (Some(name), Some(secret), _)
            | (Some(name), None, &[secret])
            | (None, Some(secret), &[name])
            | (None, None, &[name, secret]) => (name, secret),
            _ => return Err(UserLineError::UnknownColumns),
        };
        let has_hashes = salt.is_some() || columns.get(secret).is_some_and(|column| is_hash_column(column));
        Ok(UserColumns { name, secret, salt, superuser, tenant, count, separator: table.separator, has_hashes })
    }

    /// Names the columns that are not used. One without a name is given by its number, if it has any value.
    fn ignored_columns(&self, table: &CsvTable<'_>) -> Vec<String> {
        let used = [Some(self.name), Some(self.secret), self.salt, self.superuser, self.tenant];
        let has_value = |at: usize| table.rows.iter().any(|row| row.cells.get(at).is_some_and(|cell| !cell.is_empty()));
        let unused = table.columns.iter().enumerate().filter(|(at, _)| !used.contains(&Some(*at)));
        let describe = |(at, name): (usize, &String)| {
            if name.is_empty() { has_value(at).then(|| format!("number {}", at + 1)) } else { Some(name.clone()) }
        };
        unused.filter_map(describe).collect()
    }

    fn read_user(&self, row: &CsvRow<'_>, hash_format: &HashFormatArgs) -> Result<UserLine, UserLineError> {
        let cells = self.join_split_hash(&row.cells)?;
        let cell = |at: usize| cells.get(at).map(String::as_str).ok_or(UserLineError::MissingColumn);
        let name = cell(self.name)?;
        let secret = cell(self.secret)?;
        if name.is_empty() || secret.is_empty() {
            return Err(UserLineError::EmptyField);
        }
        if name.ends_with('\'') && secret.starts_with('\'') {
            return Err(UserLineError::SingleQuotes);
        }
        check_exported_value(name, "username", self.separator)?;
        let salt = self.salt.map(cell).transpose()?.filter(|salt| !is_null(salt));
        let secret = self.read_secret(secret, salt.unwrap_or_default(), hash_format)?;
        // People leave out the empty cells at the end of a row.
        let superuser = self.superuser.map(|at| parse_superuser(cell(at).unwrap_or_default())).transpose()?;
        let tenant = self.tenant.map(|at| cell(at).unwrap_or_default().trim().to_owned());
        // As "no tenant", NULL would move a customer's user to the platform.
        if tenant.as_deref().is_some_and(is_null) {
            return Err(UserLineError::NullTenant);
        }
        let credentials = SetUserRequest { tenant, ..user_request(&secret, superuser) };
        Ok(UserLine { line: row.line, name: name.to_owned(), credentials })
    }

    /// Joins the extra cells of a row back into its hash. Argon2 and scrypt hashes have commas, and are often not quoted.
    fn join_split_hash(&self, cells: &[String]) -> Result<Vec<String>, UserLineError> {
        let mut cells = cells.to_vec();
        if cells.len() > self.count {
            let parts = self.secret..=self.secret + cells.len() - self.count;
            let joined = cells[parts.clone()].join(",");
            if !hash::has_hash_prefix(&joined) {
                return Err(UserLineError::TooManyColumns);
            }
            cells.splice(parts, [joined]);
        }
        Ok(cells)
    }

    /// Returns a password, or a valid hash in the format of the API.
    fn read_secret(&self, cell: &str, salt: &str, hash_format: &HashFormatArgs) -> Result<String, UserLineError> {
        check_exported_value(cell, "password", self.separator)?;
        let encoded = if hash::has_hash_prefix(cell) {
            cell.to_owned()
        } else if UNSUPPORTED_HASH_PREFIXES.iter().any(|prefix| cell.starts_with(prefix)) {
            return Err(UserLineError::UnsupportedHash);
        } else if self.has_hashes || hash_format.hash.is_some() {
            check_exported_value(salt, "salt", self.separator)?;
            if salt.strip_prefix("\\x").or(salt.strip_prefix("0x")).is_some_and(|rest| hex::decode(rest).is_ok()) {
                return Err(UserLineError::BinarySalt);
            }
            hash_format.encode_hash(cell, salt)?
        } else if cell.contains(['\r', '\n']) {
            return Err(UserLineError::LineBreakInPassword);
        } else {
            return Ok(cell.to_owned());
        };
        hash::check(&encoded).map_err(|error| UserLineError::InvalidCredentials(error.into()))?;
        Ok(encoded)
    }
}

/// Parses a boolean as databases and spreadsheets write it. A missing value grants nothing.
fn parse_superuser(cell: &str) -> Result<bool, UserLineError> {
    match cell.to_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "0" | "" => Ok(false),
        _ if is_null(cell) => Ok(false),
        _ => Err(UserLineError::InvalidSuperuser),
    }
}
