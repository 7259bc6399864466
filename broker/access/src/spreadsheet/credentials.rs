//! Distinguishes the header of a table of usernames and passwords from its first entry.
//!
//! A header that is mistaken for an entry becomes a login that anybody can guess. So many words count as column names,
//! and if a line could be either, the caller has to ask the user.

use super::{CsvRow, CsvTable, normalize_column_name};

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
/// Words for "password". A column's name may have more around them, as `mqtt_password` and `Password (plain)` do.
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
/// Names of the password column that are too short, or too common as passwords, to identify a header alone.
const SECRET_COLUMNS: &[&str] =
    &["pwd", "pw", "pass", "psw", "secret", "key", "token", "hash", "pin", "senha", "clave", "mdp"];

/// Returns the index of the username column. `columns` must be normalized with [`normalize_column_name`].
pub fn name_column(columns: &[String]) -> Option<usize> {
    USERNAME_COLUMNS.iter().find_map(|name| columns.iter().position(|column| column == name))
}

/// Returns the index of the column with the passwords or their hashes.
pub fn secret_column(columns: &[String]) -> Option<usize> {
    let exactly = |names: &[&str]| columns.iter().position(|column| names.contains(&column.as_str()));
    let containing = || columns.iter().position(|column| has_password_word(column));
    exactly(PASSWORD_WORDS)
        .or_else(|| exactly(&["passwordhash", "pwd"]))
        .or_else(containing)
        .or_else(|| exactly(SECRET_COLUMNS))
}

/// Returns whether these cells are certainly a header: they name both a username and a password column.
pub fn is_header(columns: &[String]) -> bool {
    name_column(columns).is_some() && secret_column(columns).is_some()
}

/// Like [`is_header`], for a table of devices, which need not have secrets. One column called `DeviceName`,
/// `DeviceSecret` or `ProductKey` is enough.
pub fn is_device_header(columns: &[String]) -> bool {
    let is_platforms = |column: &String| matches!(&**column, "devicename" | "devicesecret" | "productkey");
    is_header(columns) || columns.iter().any(is_platforms)
}

/// The error message for an [`ambiguous_line`] in a table of devices.
pub const AMBIGUOUS_DEVICE_LINE_MESSAGE: &str =
    "this line could be a device, or not: begin the file with the line DeviceName,DeviceSecret";

/// Returns the number of a line at the start of the table that may or may not be an entry.
pub fn ambiguous_line(table: &CsvTable) -> Option<usize> {
    if table.header_line.is_some() {
        // A title has one cell, or is a sentence. Anything else above the header may be an entry.
        let may_be_entry = |row: &&CsvRow| {
            row.cells.iter().filter(|cell| !cell.is_empty()).count() > 1 && !row.cells.concat().contains(' ')
        };
        return table.title_rows.iter().find(may_be_entry).map(|row| row.line);
    }
    let (first, rest) = table.rows.split_first()?;
    (has_column_names(first) || differs_from_generated_rows(first, rest)).then_some(first.line)
}

fn has_password_word(column: &str) -> bool {
    !has_digit(column) && PASSWORD_WORDS.iter().any(|word| column.contains(word))
}

/// Returns whether the row has a known column name, and no digits in any cell.
fn has_column_names(row: &CsvRow) -> bool {
    let columns: Vec<String> = row.cells.iter().map(|cell| normalize_column_name(cell)).collect();
    let has_name = name_column(&columns).is_some() || columns.iter().any(|column| has_password_word(column));
    has_name && !columns.iter().any(|column| has_digit(column))
}

/// Returns whether the first row has only words, although all others have digits in their passwords, and either digits
/// in their names or hashes as passwords.
fn differs_from_generated_rows(first: &CsvRow, rest: &[CsvRow]) -> bool {
    let is_generated = |row: &CsvRow| match &row.cells[..] {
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
        let table = CsvTable::parse(text, is_header);
        (table.header_line, ambiguous_line(&table))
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
        assert_eq!(header_and_ambiguous_lines("Our users, March 2026\nname,password\neve,s3cret"), (Some(2), None));
    }

    #[test]
    fn line_that_could_be_header_or_entry_is_ambiguous() {
        for text in ["meter,password\neve,x", "username,geheim\neve,x", "Kennung;Zugang\npump-1;a81c\npump-2;77fe"] {
            assert_eq!(header_and_ambiguous_lines(text), (None, Some(1)), "{text}");
        }
        assert_eq!(
            header_and_ambiguous_lines("eve,s3cret\nuser,pass"),
            (Some(2), Some(1)),
            "eve would be skipped as a title"
        );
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
