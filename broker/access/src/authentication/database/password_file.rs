//! Connects with the passwords that are in a file now, so that the database's password can change while the node runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rollcall_config::database::DatabaseAuthSection;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::text;

use super::DatabaseConfigError;
use super::driver::{self, ConnectResult, DatabaseConnector, DatabaseKind};

/// Tries both passwords of a file, beginning with the one that has worked last.
pub struct PasswordFileConnector {
    file: Arc<PasswordFile>,
    candidates: Mutex<PasswordCandidates>,
}

/// The file, and all else that a connector needs.
struct PasswordFile {
    path: PathBuf,
    kind: DatabaseKind,
    url: String,
    config: DatabaseAuthSection,
}

#[derive(Clone)]
struct PasswordCandidates {
    file_text: String,
    preferred: Arc<dyn DatabaseConnector>,
    other: Option<Arc<dyn DatabaseConnector>>,
}

impl PasswordFile {
    /// Reads the file. Returns `known` if that is still its content, or the file is empty because it is being written.
    fn read(&self, known: Option<PasswordCandidates>) -> Result<PasswordCandidates, DatabaseConfigError> {
        let file_text = text::read(&self.path).map_err(DatabaseConfigError::PasswordFile)?;
        if let Some(known) = known.filter(|known| known.file_text == file_text || file_text.is_empty()) {
            return Ok(known);
        }
        let connector = |password| driver::connector(self.kind, &self.url, Some(password), &self.config).map(Arc::from);
        let mut passwords = file_text.split(['\r', '\n']).filter(|line| !line.is_empty());
        let preferred = connector(passwords.next().unwrap_or_default())?;
        let other = passwords.next().map(connector).transpose()?;
        if passwords.next().is_some() {
            return Err(DatabaseConfigError::TooManyPasswords);
        }
        Ok(PasswordCandidates { file_text, preferred, other })
    }
}

impl PasswordFileConnector {
    pub fn new(
        kind: DatabaseKind,
        url: &str,
        path: &Path,
        config: &DatabaseAuthSection,
    ) -> Result<Self, DatabaseConfigError> {
        let file = Arc::new(PasswordFile { path: path.to_owned(), kind, url: url.to_owned(), config: config.clone() });
        Ok(PasswordFileConnector { candidates: Mutex::new(file.read(None)?), file })
    }

    async fn refresh(&self) {
        let file = self.file.clone();
        let known = self.candidates.lock().clone();
        // This fails only when the node stops.
        let Ok(read) = spawn_blocking(move || file.read(Some(known))).await else { return };
        match read {
            Ok(candidates) => *self.candidates.lock() = candidates,
            Err(error) => tracing::warn!(%error, "failed to load the database's password; keeping the previous one"),
        }
    }
}

impl DatabaseConnector for PasswordFileConnector {
    fn connect(&self) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            self.refresh().await;
            let PasswordCandidates { file_text, preferred, other } = self.candidates.lock().clone();
            let connected = preferred.connect().await;
            let Some(other) = other.filter(|_| connected.is_err()) else { return connected };
            let connection = other.connect().await?;
            *self.candidates.lock() = PasswordCandidates { file_text, preferred: other, other: Some(preferred) };
            Ok(connection)
        })
    }
}
