//! Reads the input of commands: files, standard input, and secrets typed on a terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use console::Term;
use rollcall_util::text::decode;
use serde_json::Value;

use super::error::CtlError;
use crate::terminal::{InvalidDurationArg, parse_duration_arg};

/// Reads a text file, or standard input if `file` is `-`.
pub fn read_text_file(file: &Path) -> Result<String, CtlError> {
    decode_text(file, &read_bytes(file)?)
}

/// Reads a registry entry from a JSON file, which may be the output of `show --json`.
pub fn read_entry(file: &Path) -> Result<Value, CtlError> {
    let entry = serde_json::from_str(&read_text_file(file)?);
    entry.map(strip_read_only_fields).map_err(|cause| CtlError::InvalidJson { name: display_name(file), cause })
}

/// Removes the fields that the API returns but does not accept.
pub fn strip_read_only_fields(mut entry: Value) -> Value {
    const READ_ONLY_FIELDS: [&str; 11] = [
        "name",
        "matches",
        "paused",
        "lag_seconds",
        "last_error",
        "created_at",
        "updated_at",
        "position",
        "lag",
        "waiting",
        "dead_letters",
    ];
    if let Some(fields) = entry.as_object_mut() {
        fields.retain(|name, _| !READ_ONLY_FIELDS.contains(&name.as_str()));
    }
    entry
}

/// Reads a PEM file. A DER file, such as a `.cer` or `.crl` file from Windows, is converted to PEM with this `label`.
pub fn read_pem(file: &Path, label: &str) -> Result<String, CtlError> {
    let bytes = read_bytes(file)?;
    // DER starts with an ASN.1 SEQUENCE, here one with a long-form length (over 127 bytes).
    if !matches!(bytes[..], [0x30, length, ..] if length >= 0x80) {
        return decode_text(file, &bytes);
    }
    let lines = BASE64_STANDARD.encode(&bytes);
    let lines: Vec<&str> = lines.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
    Ok(format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")))
}

/// Prompts for a secret on a terminal, and otherwise reads the first line of standard input.
pub fn read_secret(prompt: &str) -> Result<String, CtlError> {
    if !io::stdin().is_terminal() {
        let text = read_text_file(Path::new("-"))?;
        return Ok(text.lines().next().unwrap_or_default().to_owned());
    }
    eprint!("{prompt}: ");
    Term::stderr().read_secure_line().map_err(|cause| CtlError::Io { name: "the terminal".into(), cause })
}

/// Checks that an argument is a duration, and returns it as text for the API.
pub fn validate_duration(text: &str) -> Result<String, InvalidDurationArg> {
    parse_duration_arg(text).map(|_| text.to_owned())
}

fn decode_text(file: &Path, bytes: &[u8]) -> Result<String, CtlError> {
    let failed = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    decode(bytes).map_err(|error| CtlError::Io { name: display_name(file), cause: failed(error) })
}

/// Reads a file that need not be text, or standard input if `file` is `-`.
pub fn read_bytes(file: &Path) -> Result<Vec<u8>, CtlError> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        io::stdin().read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map(|_| bytes).map_err(|cause| CtlError::Io { name: display_name(file), cause })
}

fn display_name(file: &Path) -> String {
    if file == Path::new("-") { "standard input".into() } else { file.display().to_string() }
}

/// Prints a warning for each line that an import has skipped because it is above the file's header.
pub(super) fn warn_of_skipped_lines(file: &Path, lines: &[usize]) {
    for line in lines {
        eprintln!("warning: {}, line {line}: skipped as a title, because it is above the header", file.display());
    }
}
