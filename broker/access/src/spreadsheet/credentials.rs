//! Finds the header and the columns of a table of usernames and passwords, and checks its values.
//!
//! A header that is mistaken for an entry becomes a login that anybody can guess. So many words count as column names,
//! and if a line could be either, the caller has to ask the user.

use super::{CELL_SEPARATORS, CsvError, CsvErrorKind, CsvRow, CsvTable};

/// The normalized names of the username column. If a table has several, the earliest in this list is used.
const USERNAME_COLUMNS: &[&str] = &[
    "username",
    "userid",
    "user",
    "login",
    "loginname",
    "mqttusername",
    "mqttuser",
    "usr",
    "uname",
    "account",
    "accountname",
    "devicename",
    "deviceid",
    "device",
    "clientid",
    "client",
    "benutzername",
    "benutzer",
    "nutzername",
    "gerät",
    "gerätename",
    "utilisateur",
    "nomdutilisateur",
    "identifiant",
    "nom",
    "usuario",
    "usuário",
    "nombre",
    "nome",
    "utente",
    "gebruiker",
    "gebruikersnaam",
    "användarnamn",
    "użytkownik",
    "логин",
    "имяпользователя",
    "用户名",
    "账号",
    "设备名称",
    "ユーザー名",
    "name",
    "id",
    "uid",
    "serial",
    "serialnumber",
    "sn",
    "email",
];
/// Words for "password". A column's name may have [`PASSWORD_QUALIFIERS`] around them.
const PASSWORD_WORDS: &[&str] = &[
    "password",
    "passwd",
    "passphrase",
    "passwort",
    "kennwort",
    "motdepasse",
    "contraseña",
    "contrasena",
    "wachtwoord",
    "lösenord",
    "hasło",
    "пароль",
    "密码",
    "密钥",
    "パスワード",
    "devicesecret",
];
/// What the name of a password column may have besides a word for "password" and a hash function, as `mqtt_password` and
/// `Password (plain)` do. With anything else, as in `password_expires`, the column may only be about the password.
const PASSWORD_QUALIFIERS: &[&str] = &[
    "mqtt",
    "user",
    "device",
    "client",
    "login",
    "account",
    "initial",
    "plain",
    "clear",
    "text",
    "hashed",
    "hash",
    "digest",
    "bcrypt",
    "scrypt",
    "encrypted",
    "crypted",
    "crypt",
    "encoded",
    "enc",
    "salted",
    "hex",
];
/// Names of the password column that are too short, or too common as passwords, to identify a header alone.
const SECRET_COLUMNS: &[&str] = &[
    "pwd",
    "pw",
    "pass",
    "psw",
    "secret",
    "key",
    "token",
    "hash",
    "passhash",
    "pwhash",
    "pwdhash",
    "secrethash",
    "pin",
    "senha",
    "clave",
    "mdp",
];
/// What the name of a password column may have in it, as `password_sha256` does. Any other digit marks a password.
const HASH_FUNCTIONS: &[&str] = &["md5", "sha1", "sha224", "sha256", "sha384", "sha512", "pbkdf2", "argon2"];

/// A header does not say which column has which value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("several columns could have the {0}: remove or rename all but one")]
pub struct AmbiguousColumn(&'static str);

/// A value is probably not what was stored in the database that it was exported from.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportedValueError {
    #[error("the {0} is NULL, or another mark for a missing value")]
    Null(&'static str),
    #[error("the {0} has a backslash that may be a database's escape: export the table with commas, not tabs")]
    Escaped(&'static str),
    #[error("the {0} is a number that a spreadsheet has rounded: format its column as text, and enter it again")]
    Rounded(&'static str),
}

/// Returns the index of the only column that `is_match` accepts, if there is one. `role` names it in the error.
///
/// # Errors
/// If there are several.
pub fn only_column(
    columns: &[String],
    role: &'static str,
    is_match: impl Fn(&str) -> bool,
) -> Result<Option<usize>, AmbiguousColumn> {
    let mut matches = (0..columns.len()).filter(|index| is_match(&columns[*index]));
    let first = matches.next();
    if matches.next().is_some() { Err(AmbiguousColumn(role)) } else { Ok(first) }
}

/// Returns the index of the username column.
///
/// # Errors
/// If its name is repeated.
pub fn name_column(columns: &[String]) -> Result<Option<usize>, AmbiguousColumn> {
    let best = USERNAME_COLUMNS.iter().copied().find(|name| columns.iter().any(|column| column == name));
    only_column(columns, "name", |column| Some(column) == best)
}

/// Returns the index of the column with the passwords or their hashes.
///
/// # Errors
/// If several fit equally well, as `password` and `password_hash` do.
pub fn secret_column(columns: &[String]) -> Result<Option<usize>, AmbiguousColumn> {
    let is_exact = |column: &str| PASSWORD_WORDS.contains(&column) || matches!(column, "passwordhash" | "pwd");
    match only_column(columns, "password", is_exact)? {
        None => only_column(columns, "password", may_be_secret_column),
        found => Ok(found),
    }
}

fn may_be_secret_column(column: &str) -> bool {
    let known_words = PASSWORD_WORDS.iter().chain(HASH_FUNCTIONS).chain(PASSWORD_QUALIFIERS);
    let is_only_known_words = || known_words.fold(column.to_owned(), |rest, word| rest.replace(word, "")).is_empty();
    (has_password_word(column) && is_only_known_words()) || SECRET_COLUMNS.contains(&column)
}

/// Returns whether a column has salts, as `salt` and `password_salt` do.
pub fn is_salt_column(column: &str) -> bool {
    column.ends_with("salt")
}

/// Returns whether the name of a password column says that its values are not the passwords themselves.
pub fn is_hash_column(column: &str) -> bool {
    ["hash", "digest", "crypt", "enc", "salted"].iter().chain(HASH_FUNCTIONS).any(|word| column.contains(word))
}

/// Returns whether a cell is what a database client or a data tool writes for a missing value.
pub fn is_null(cell: &str) -> bool {
    ["null", "(null)", "<null>", "[null]"].iter().any(|mark| cell.eq_ignore_ascii_case(mark))
        || matches!(cell, "\\N" | "None" | "NaN" | "#N/A")
}

/// Checks a cell that is about to be stored. `role` names it in the error.
///
/// # Errors
/// If it may stand for another value, or for none.
pub fn check_exported_value(cell: &str, role: &'static str, separator: char) -> Result<(), ExportedValueError> {
    if is_null(cell) {
        return Err(ExportedValueError::Null(role));
    }
    // MySQL and PostgreSQL write these between tabs, where a spreadsheet means the backslash literally.
    if separator == '\t' && [r"\\", r"\t", r"\n", r"\r", r"\0"].iter().any(|escape| cell.contains(escape)) {
        return Err(ExportedValueError::Escaped(role));
    }
    // Some languages write a decimal comma.
    if cell.contains("E+") && cell.replace(',', ".").parse::<f64>().is_ok() {
        return Err(ExportedValueError::Rounded(role));
    }
    Ok(())
}

/// Returns whether these cells are certainly a header: they name both a username and a password column.
pub fn is_header(columns: &[String]) -> bool {
    has_name_column(columns) && columns.iter().any(|column| may_be_secret_column(column))
}

fn has_name_column(columns: &[String]) -> bool {
    columns.iter().any(|column| USERNAME_COLUMNS.contains(&column.as_str()))
}

/// Parses a table of devices, which need not have secrets. For a header, one column called `DeviceName`, `DeviceSecret` or
/// `ProductKey` is enough.
///
/// # Errors
/// Returns the first line that could be read in several ways.
pub fn parse_device_table(text: &str) -> Result<CsvTable<'_>, CsvError> {
    let is_device_column = |column: &String| matches!(&**column, "devicename" | "devicesecret" | "productkey");
    let table = CsvTable::parse(text, |columns| is_header(columns) || columns.iter().any(is_device_column))?;
    match ambiguous_line(&table) {
        Some(line) => Err(CsvError { line, kind: CsvErrorKind::AmbiguousDevice }),
        None => Ok(table),
    }
}

/// Returns the number of the first line that could be an entry as well as a title or a header.
pub fn ambiguous_line(table: &CsvTable<'_>) -> Option<usize> {
    let at_start = match table.header {
        Some(_) => table.title_rows.iter().find(|row| !may_be_title(row)),
        None => unknown_header_or_title(&table.rows),
    };
    // Files that were joined have several headers, which need not have the same words.
    let is_further_header = |row: &&CsvRow<'_>| {
        let columns = row.column_names();
        is_header(&columns) || columns.first().is_some_and(|column| column == "username")
    };
    at_start.or_else(|| table.rows.iter().find(is_further_header)).map(|row| row.line)
}

/// Returns a row that may be a title or a header, in a table that has no known header.
fn unknown_header_or_title<'r, 'a>(rows: &'r [CsvRow<'a>]) -> Option<&'r CsvRow<'a>> {
    let (first, rest) = rows.split_first()?;
    let has_words_as_name = |row: &CsvRow<'_>| row.cells.first().is_some_and(|name| name.contains(' '));
    let is_only_sentence = has_words_as_name(first) && !rest.is_empty() && !rest.iter().any(has_words_as_name);
    if is_only_sentence || differs_from_generated_rows(first, rest) {
        return Some(first);
    }
    // Any row can be the header if all above it can be titles.
    for (index, row) in rows.iter().enumerate() {
        if has_column_names(row) {
            return Some(row);
        }
        if !may_be_title(row) {
            return differs_from_generated_rows(row, &rows[index + 1..]).then_some(row);
        }
    }
    None
}

/// Returns whether a row has a value with a space in it, or only one value. Every supported separator divides values here.
fn may_be_title(row: &CsvRow<'_>) -> bool {
    let values = row.cells.iter().flat_map(|cell| cell.split(CELL_SEPARATORS)).map(str::trim);
    let values: Vec<&str> = values.filter(|value| !value.is_empty()).collect();
    values.len() <= 1 || values.iter().any(|value| value.contains(' '))
}

fn has_password_word(column: &str) -> bool {
    !has_other_digit(column) && PASSWORD_WORDS.iter().any(|word| column.contains(word))
}

/// Returns whether a column's name has a digit that does not belong to the name of a hash function.
fn has_other_digit(column: &str) -> bool {
    HASH_FUNCTIONS.iter().all(|name| !column.contains(name)) && has_digit(column)
}

/// Returns whether the row may be a header: a cell is `username`, or a cell is a known column name and none has digits
/// that would mark a password.
fn has_column_names(row: &CsvRow<'_>) -> bool {
    let columns = row.column_names();
    let has_name = has_name_column(&columns) || columns.iter().any(|column| has_password_word(column));
    let is_literal = columns.iter().any(|column| column == "username");
    is_literal || (has_name && !columns.iter().any(|column| has_other_digit(column)))
}

/// Returns whether the first row has only words, although all others have digits in their passwords, and either digits
/// in their names or hashes as passwords.
fn differs_from_generated_rows(first: &CsvRow<'_>, rest: &[CsvRow<'_>]) -> bool {
    let is_generated = |row: &CsvRow<'_>| match &row.cells[..] {
        [name, secret, ..] => has_digit(secret) && (has_digit(name) || secret.starts_with('$')),
        [name] => has_digit(name),
        [] => false,
    };
    // A header never repeats a name.
    let has_repeated_cell = first.cells.windows(2).any(|pair| pair[0] == pair[1]);
    !has_repeated_cell
        && !first.cells.iter().any(|cell| has_digit(cell))
        && !rest.is_empty()
        && rest.iter().all(is_generated)
}

fn has_digit(text: &str) -> bool {
    text.contains(|character: char| character.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the line numbers of the header and of the ambiguous line.
    fn header_and_ambiguous_lines(text: &str) -> (Option<usize>, Option<usize>) {
        let table = CsvTable::parse(text, is_header).expect(text);
        (table.header.as_ref().map(|header| header.line), ambiguous_line(&table))
    }

    #[test]
    fn common_headers_are_recognized() {
        for header in [
            "device_id,password",
            "name,password",
            "user,pass",
            "Benutzername;Passwort",
            "E-Mail\tMQTT password",
            "SN,Key",
        ] {
            let separator =
                header.chars().find(|character| ",;\t".contains(*character)).expect("the header has no separator");
            assert_eq!(
                header_and_ambiguous_lines(&format!("{header}\neve{separator}s3cret")),
                (Some(1), None),
                "{header}"
            );
        }
        for title in ["Users", "Our users, March 2026", "Users;March 2026", "Exported on,2026-03-01"] {
            let text = format!("{title}\nname,password\neve,s3cret");
            assert_eq!(header_and_ambiguous_lines(&text), (Some(2), None), "{title}");
        }
    }

    #[test]
    fn line_that_could_be_header_or_entry_is_ambiguous() {
        for text in ["meter,password\neve,x", "username,geheim\neve,x", "Kennung;Zugang\npump-1;a81c\npump-2;77fe"] {
            assert_eq!(header_and_ambiguous_lines(text), (None, Some(1)), "{text}");
        }
        for entry in ["eve,s3cret", "eve, s3cret", "eve;s3cret"] {
            let text = format!("{entry}\nuser,pass");
            assert_eq!(header_and_ambiguous_lines(&text), (Some(2), Some(1)), "{entry} would be skipped as a title");
        }
    }

    #[test]
    fn column_about_passwords_is_not_taken_for_them() {
        for about in ["password_changed", "password_expires", "has_password", "Password hint", "password_salt"] {
            let text = format!("username,credential,{about}\nk1,s3cret,t");
            assert_eq!(header_and_ambiguous_lines(&text), (None, Some(1)), "{about}");
        }
    }

    #[test]
    fn header_with_digits_is_no_login() {
        for header in ["username,sha256", "user,pw_sha256", "username,pw1"] {
            assert_eq!(header_and_ambiguous_lines(&format!("{header}\neve,abc")), (None, Some(1)), "{header}");
        }
    }

    #[test]
    fn rounded_number_is_refused() {
        for cell in ["1.23457E+11", "1,23457E+11", "1E+12"] {
            assert_eq!(check_exported_value(cell, "password", ';'), Err(ExportedValueError::Rounded("password")));
        }
        assert_eq!(check_exported_value("xE+1", "password", ';'), Ok(()));
    }

    #[test]
    fn ordinary_entries_are_not_ambiguous() {
        for text in
            ["alice,secret\nbob,hunter2", "user1,password1\nuser2,password2", "user,s3cret", "pump-1,a81c\npump-2,77fe"]
        {
            assert_eq!(header_and_ambiguous_lines(text), (None, None), "{text}");
        }
    }
}
