//! Resolves `{env: NAME}` and `{file: PATH}` in the fields that have secrets or certificates.

use std::env::{self, VarError};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::files::read_limited;

/// Elsewhere, as in a client's attributes, `env` and `file` are ordinary keys.
const SECRET_FIELDS: [&str; 6] = ["password", "password_hash", "secret", "cert_key", "url", "token_url"];
const PEM_FIELDS: [&str; 4] = ["ca", "cert", "certificate", "crl"];

#[derive(Debug, thiserror::Error)]
pub(super) enum ReferenceError {
    #[error("write a reference as {{env: NAME}} or {{file: PATH}}")]
    Malformed,
    #[error("${{NAME}} is not replaced here: write {{env: NAME}}")]
    ShellVariable,
    #[error("{0}: {1}")]
    Unreadable(PathBuf, io::Error),
    #[error("the variable {0} is not set, or is not text")]
    InvalidVariable(String),
    #[error("{0} is empty")]
    Empty(String),
}

/// Replaces the references in a definition by their values, or returns the field of one that is invalid.
///
/// A secret's variable that is not set is added to `unset`. Its reference stays, and makes the node keep the stored value.
pub(super) fn resolve_references(
    definition: &mut Value,
    folder: &Path,
    unset: &mut Vec<String>,
) -> Result<(), (String, ReferenceError)> {
    for (field, value) in definition.as_object_mut().into_iter().flatten() {
        let is_pem = PEM_FIELDS.contains(&field.as_str());
        let places: Vec<&mut Value> = match field.as_str() {
            "headers" => value.as_object_mut().into_iter().flat_map(|headers| headers.values_mut()).collect(),
            field if is_pem || SECRET_FIELDS.contains(&field) => vec![value],
            _ => continue,
        };
        for place in places {
            match resolve(place, folder) {
                Ok(None) => {}
                Ok(Some(variable)) if !is_pem => unset.push(variable),
                Ok(Some(variable)) => return Err((field.clone(), ReferenceError::InvalidVariable(variable))),
                Err(error) => return Err((field.clone(), error)),
            }
        }
    }
    Ok(())
}

/// Returns the name of the variable if that is not set.
fn resolve(place: &mut Value, folder: &Path) -> Result<Option<String>, ReferenceError> {
    if place.as_str().is_some_and(|text| text.starts_with("${") && text.ends_with('}')) {
        return Err(ReferenceError::ShellVariable);
    }
    let Some(reference) = place.as_object() else { return Ok(None) };
    let (source, text) = match (place["env"].as_str(), place["file"].as_str(), reference.len()) {
        (Some(name), None, 1) => match env::var(name) {
            Ok(text) => (name, text),
            Err(VarError::NotPresent) => return Ok(Some(name.to_owned())),
            Err(VarError::NotUnicode(_)) => return Err(ReferenceError::InvalidVariable(name.to_owned())),
        },
        (None, Some(name), 1) => {
            let path = folder.join(name);
            (name, read_limited(&path).map_err(|cause| ReferenceError::Unreadable(path, cause))?)
        }
        _ => return Err(ReferenceError::Malformed),
    };
    let line = text.trim_end_matches(['\r', '\n']);
    if line.is_empty() {
        return Err(ReferenceError::Empty(source.to_owned()));
    }
    *place = if line.contains("-----BEGIN") { text.replace("\r\n", "\n") } else { line.to_owned() }.into();
    Ok(None)
}
