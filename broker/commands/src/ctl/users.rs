//! The `users` commands, including the import from CSV and Mosquitto password files.

mod file;
mod upload;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use rollcall_access::hash;
use rollcall_api::users::NO_TENANT;
use rollcall_api::users::{MqttUserView, SetUserRequest};
use rollcall_util::percent;
use rollcall_util::text::escape_controls;
use serde_json::json;

use self::file::{HashFormatArgs, InvalidUserLine, UserFile, UserLine, parse_user_file};
use super::client::AdminClient;
use super::error::CtlError;
use super::input::{read_secret, read_text_file, warn_of_skipped_lines};
use crate::terminal::{TextTable, columns, format_count_were, progress_bar};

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
        let UserFile { mut users, header_line, skipped_lines, ignored_columns } =
            parse_user_file(&text, hash_format, has_header).map_err(invalid_line)?;
        warn_of_skipped_lines(file, &skipped_lines);
        if let Some(tenant) = self.tenant {
            users.iter_mut().try_for_each(|user| user.put_into(tenant)).map_err(invalid_line)?;
        }
        if let Some(user) = users.iter().find(|user| user.may_have_hash_as_password()) {
            eprintln!(
                "warning: {name}, line {}: this password looks like a hash. If the file has hashes, import it again with \
                 --hash, or they stay the passwords",
                user.line
            );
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
            "skipped_lines": skipped_lines,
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
