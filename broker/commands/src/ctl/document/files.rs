//! Reads a document from YAML and JSON files, and remembers where each entry stands.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rollcall_access::json::UniqueValue;
use rollcall_api::document::{DocumentReport, EntryAction};
use rollcall_api::problem::EntryMessage;
use rollcall_sinks::definition::REDACTED_PLACEHOLDER;
use rollcall_util::text::{decode, escape_controls};
use serde_json::{Map, Value};
use serde_saphyr::path_map::{PathKey, PathMap};
use serde_saphyr::{Options, UserMessageFormatter};

use super::references::ReferenceResolver;

/// The limit of each file, and of the whole document as JSON.
pub(super) const MAX_DOCUMENT_MIB: usize = 8;
/// The limit of all files together. Their text is kept, to find the lines for messages.
const MAX_SOURCE_MIB: usize = 64;
/// The top-level key under which a node gets the references that were resolved.
const REFERENCES_KEY: &str = "$references";
const MAX_NESTING: usize = 32;
const MAX_ALIASES: usize = 100_000;
const MAX_FILES: usize = 50_000;
/// This also ends a cycle of links.
const MAX_FOLDER_DEPTH: usize = 8;
/// The kinds whose entries keep clients out, so that deleting them can widen access.
const RULE_KINDS: [&str; 3] = ["policies", "block_rules", "clients"];
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// Why a document cannot be read or written. No variant quotes a value, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    #[error("{0}: a document may have {MAX_FILES} files, in {MAX_FOLDER_DEPTH} levels of folders")]
    TooManyFiles(PathBuf),
    #[error("{0} has no .yaml, .yml or .json file")]
    EmptyFolder(PathBuf),
    #[error(
        "a document may have {MAX_DOCUMENT_MIB} MiB, and its files {MAX_SOURCE_MIB} MiB together: apply parts, each with its own --owner"
    )]
    TooLarge,
    #[error("{}: {}. Nothing was changed", escape_controls(.place), escape_controls(.reason))]
    Invalid { place: String, reason: String },
    #[error("the document cannot be written as YAML: {0}; try --json")]
    Serialize(#[from] serde_saphyr::ser::Error),
}

/// The entries of all files, with their references resolved.
#[derive(Default)]
pub(super) struct Document {
    /// By kind and name.
    entries: BTreeMap<String, Map<String, Value>>,
    size_bytes: usize,
    files: Vec<SourceFile>,
    /// The index in `files` for each kind, and for each kind and name.
    origins: BTreeMap<(String, Option<String>), usize>,
    /// The kinds that some file names without a value, not even `{}`.
    blank_kinds: Vec<String>,
    source_bytes: usize,
    resolver: ReferenceResolver,
    /// The references of the secrets that were resolved, by `KIND/NAME` and the path of the field.
    references: Map<String, Value>,
}

struct SourceFile {
    name: String,
    text: String,
    /// Only needed for messages, and for attributes that are numbers.
    locations: OnceCell<Option<PathMap>>,
}

impl Document {
    pub fn read(paths: &[PathBuf]) -> Result<Self, DocumentError> {
        let mut document = Document::default();
        for path in paths {
            let mut files = Vec::new();
            collect_files(path, 0, &mut files)?;
            if files.is_empty() {
                return Err(DocumentError::EmptyFolder(path.clone()));
            }
            for file in files {
                document
                    .add_file(&file, read_limited(&file).map_err(|cause| DocumentError::Io(file.clone(), cause))?)?;
            }
        }
        Ok(document)
    }

    fn add_file(&mut self, path: &Path, text: String) -> Result<(), DocumentError> {
        self.source_bytes += text.len();
        if self.source_bytes > MAX_SOURCE_MIB << 20 {
            return Err(DocumentError::TooLarge);
        }
        let name = if path == "-" { "standard input".to_owned() } else { path.display().to_string() };
        let file = SourceFile { name, text, locations: OnceCell::new() };
        let invalid =
            |keys: &[&str], reason: &str| DocumentError::Invalid { place: file.place(keys), reason: reason.to_owned() };
        let kinds =
            into_map(file.parse()?).ok_or_else(|| invalid(&[], "a document has keys such as `users:` at its top"))?;
        // Keys that begin with `x-` are a place for anchors.
        for (kind, entries) in kinds.into_iter().filter(|(kind, _)| kind != "$schema" && !kind.starts_with("x-")) {
            self.blank_kinds.extend(entries.is_null().then(|| kind.clone()));
            let entries = into_map(entries)
                .ok_or_else(|| invalid(&[&kind], "give the entries by name, each as `name: {…}`, and not as a list"))?;
            self.origins.insert((kind.clone(), None), self.files.len());
            let merged = self.entries.entry(kind.clone()).or_default();
            for (name, mut definition) in entries {
                if let Some(earlier) = self.origins.insert((kind.clone(), Some(name.clone())), self.files.len()) {
                    let other = self.files.get(earlier).unwrap_or(&file).line_of(&[&kind, &name]);
                    return Err(invalid(&[&kind, &name], &format!("it is also declared in {other}")));
                }
                if kind == "clients" {
                    if let Some(attribute) = file.find_respelled_attribute(&name, &definition) {
                        let reason = format!(
                            "attributes.{attribute}: YAML reads this as a number and would change how it is written: put \
                             it in quotes, or write only its digits"
                        );
                        return Err(invalid(&[&kind, &name, "attributes", attribute], &reason));
                    }
                } else {
                    // A registered client has no references: its `certificate` is an object of its own.
                    let resolved = self.resolver.resolve_all(&mut definition, path.parent().unwrap_or(path));
                    let resolved = resolved
                        .map_err(|(field, error)| invalid(&[&kind, &name, &field], &format!("{field}: {error}")))?;
                    self.references.extend((!resolved.is_empty()).then(|| (format!("{kind}/{name}"), resolved.into())));
                }
                self.size_bytes += name.len() + definition.to_string().len();
                check_size(self.size_bytes)?;
                merged.insert(name, definition);
            }
        }
        self.files.push(file);
        Ok(())
    }

    /// Returns the body of a request.
    pub fn to_json(&self) -> Result<String, DocumentError> {
        let mut body: BTreeMap<&str, _> = self.entries.iter().map(|(kind, entries)| (kind.as_str(), entries)).collect();
        // Serializing JSON values cannot fail.
        check_size(serde_json::to_string(&body).unwrap_or_default().len())?;
        if !self.references.is_empty() {
            body.insert(REFERENCES_KEY, &self.references);
        }
        Ok(serde_json::to_string(&body).unwrap_or_default())
    }

    /// Returns whether a kind of rules has no value, as after a template with a missing variable.
    pub fn has_blank_rules(&self) -> bool {
        RULE_KINDS.iter().any(|kind| self.is_blank(kind))
    }

    fn is_blank(&self, kind: &str) -> bool {
        self.blank_kinds.iter().any(|blank| blank == kind) && self.entries.get(kind).is_some_and(Map::is_empty)
    }

    /// Fails if the report of a diff deletes rules only because their kind has no value.
    pub fn check_blank_rules(&self, report: &DocumentReport) -> Result<(), DocumentError> {
        let is_pruned = |kind: &&&str| {
            report.changes.iter().any(|change| change.kind == **kind && change.action == EntryAction::Delete)
        };
        let Some(kind) = RULE_KINDS.iter().filter(|kind| self.is_blank(kind)).find(is_pruned) else { return Ok(()) };
        let file = self.origins.get(&((*kind).to_owned(), None)).map(|index| &self.files[*index]);
        Err(DocumentError::Invalid {
            place: file.map_or_else(|| (*kind).to_owned(), |file| file.place(&[kind])),
            reason: format!(
                "it has no value, so --prune would delete all its entries: write `{kind}: {{}}` if you mean that"
            ),
        })
    }

    pub fn unset_variables(&self) -> &[String] {
        &self.resolver.unset_variables
    }

    /// Hides the URLs that are given by reference. A node shows the path of one that was stored before it knew that.
    pub fn redact_report(&self, report: &mut DocumentReport) {
        for change in &mut report.changes {
            let Some(references) = self.references.get(&format!("{}/{}", change.kind, change.name)) else { continue };
            for field in &mut change.fields {
                if field.field.ends_with("url") && references.get(&field.field).is_some() {
                    for side in [&mut field.before, &mut field.after].into_iter().filter(|side| !side.is_null()) {
                        *side = REDACTED_PLACEHOLDER.into();
                    }
                }
            }
        }
    }

    /// Formats a node's message about an entry, as in `rollcall.yaml:7: users/eve: password: it must not be empty`.
    pub fn describe(&self, message: &EntryMessage) -> String {
        let EntryMessage { kind, name, detail } = message;
        let name = name.as_deref();
        let field = name.and(detail.split([':', '.', '[']).next());
        let keys: Vec<&str> = [Some(kind.as_str()), name, field].into_iter().flatten().collect();
        let place = match self.origins.get(&(kind.to_owned(), name.map(str::to_owned))) {
            Some(index) => self.files[*index].place(&keys),
            None => entry_label(&keys),
        };
        escape_controls(&format!("{place}: {detail}"))
    }
}

impl SourceFile {
    fn parse(&self) -> Result<Value, DocumentError> {
        let parsed = serde_saphyr::from_str_with_options(&self.text, parser_options());
        parsed.map(|UniqueValue(document)| document).map_err(|error| {
            let line = error.location().map_or(1, |location| location.line());
            DocumentError::Invalid { place: format!("{}:{line}", self.name), reason: describe_syntax_error(&error) }
        })
    }

    /// Returns `FILE:LINE: KIND/NAME`.
    fn place(&self, keys: &[&str]) -> String {
        if keys.is_empty() { self.name.clone() } else { format!("{}: {}", self.line_of(keys), entry_label(keys)) }
    }

    /// Returns an attribute of a client that has become a number with another spelling, as `12_34`, `0x1F` and `+49` do.
    /// Only attributes take both text and numbers. Any other field for text refuses a number.
    fn find_respelled_attribute<'a>(&self, client: &str, definition: &'a Value) -> Option<&'a str> {
        let attributes = definition["attributes"].as_object()?;
        let (name, _) = attributes.iter().find(|(name, value)| {
            let keys = ["clients", client, "attributes", name];
            value.is_number() && self.source_of(&keys) != Some(value.to_string().as_str())
        })?;
        Some(name)
    }

    /// Returns the value under these nested keys as it stands in the file.
    fn source_of(&self, keys: &[&str]) -> Option<&str> {
        let span = self.locations()?.locations_exact(&path_key(keys))?.defined_location.span();
        self.text.get(span.byte_offset()? as usize..)?.get(..span.byte_len()? as usize)
    }

    fn locations(&self) -> Option<&PathMap> {
        let parse = || {
            let parsed =
                serde_saphyr::with_deserializer_from_str_with_options(&self.text, parser_options(), |parser| {
                    parser.deserialize_with_path_map::<Value>()
                });
            parsed.ok().map(|(_, locations)| locations)
        };
        self.locations.get_or_init(parse).as_ref()
    }

    /// Returns `FILE:LINE` for the innermost of these nested keys that the file has.
    fn line_of(&self, keys: &[&str]) -> String {
        let found =
            (1..=keys.len()).rev().find_map(|depth| self.locations()?.key_locations_exact(&path_key(&keys[..depth])));
        format!("{}:{}", self.name, found.map_or(1, |found| found.defined_location.line()))
    }
}

fn path_key(keys: &[&str]) -> PathKey {
    keys.iter().fold(PathKey::new(), |path, key| path.join_key(*key))
}

fn describe_syntax_error(error: &serde_saphyr::Error) -> String {
    use serde_saphyr::Error::{
        AliasError, AliasReplayLimitExceeded, Budget, DuplicateMappingKey, FloatUnderflow, MultipleDocuments,
        NonFiniteFloat, QuotingRequired, UnknownAnchor, UnsupportedTag,
    };
    match error {
        // The library's messages for these would quote a password such as `!a`, `*a`, `1e999` or `a,b,b`.
        UnsupportedTag { .. } => "unknown tag: put a value that begins with ! in quotes".to_owned(),
        UnknownAnchor { .. } => "unknown alias: put a value that begins with * in quotes".to_owned(),
        NonFiniteFloat { .. } | FloatUnderflow { .. } | QuotingRequired { .. } => {
            "a value looks like a number, but is out of range: put it in quotes".to_owned()
        }
        DuplicateMappingKey { .. } => "duplicate key: each may stand only once".to_owned(),
        MultipleDocuments { .. } => "a file may have one YAML document: remove the ---, or use a folder".to_owned(),
        Budget { .. } | AliasReplayLimitExceeded { .. } => format!(
            "the file exceeds a limit: {MAX_NESTING} levels, {MAX_ALIASES} aliases, or with those expanded a million keys and values or {MAX_DOCUMENT_MIB} MiB"
        ),
        AliasError { error, .. } => describe_syntax_error(error),
        _ => {
            // Any other message quotes its input in one of these.
            let message = error.render_with_formatter(&UserMessageFormatter);
            message.split(['`', '"']).next().unwrap_or_default().trim_end_matches([':', ' ']).to_owned()
        }
    }
}

fn entry_label(keys: &[&str]) -> String {
    keys[..keys.len().min(2)].join("/")
}

fn parser_options() -> Options {
    serde_saphyr::options! {
        // So that `no` and `007` stay text.
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        // Otherwise `!secret name` would be taken for the password `name`.
        reject_unsupported_tags: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: MAX_NESTING,
            max_aliases: MAX_ALIASES,
            max_merge_keys: MAX_ALIASES,
            max_total_scalar_bytes: MAX_DOCUMENT_MIB << 20,
            enforce_alias_anchor_ratio: false,
        },
    }
}

pub(super) fn to_yaml(document: &Value) -> Result<String, DocumentError> {
    // Folding would spread a hash or an expression over lines, which makes diffs hard to read.
    Ok(serde_saphyr::to_string_with_options(
        document,
        serde_saphyr::ser_options! { folded_wrap_chars: MAX_DOCUMENT_MIB << 20 },
    )?)
}

fn into_map(value: Value) -> Option<Map<String, Value>> {
    match value {
        Value::Null => Some(Map::new()),
        Value::Object(map) => Some(map),
        _ => None,
    }
}

fn check_size(bytes: usize) -> Result<(), DocumentError> {
    if bytes > MAX_DOCUMENT_MIB << 20 { Err(DocumentError::TooLarge) } else { Ok(()) }
}

/// Adds a file, or those in a folder and its subfolders. Hidden ones are skipped, such as Kubernetes' `..data`, and so are schemas.
fn collect_files(path: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), DocumentError> {
    if depth > MAX_FOLDER_DEPTH || files.len() >= MAX_FILES {
        return Err(DocumentError::TooManyFiles(path.to_owned()));
    }
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let listing = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut children: Vec<PathBuf> = listing.map_err(|cause| DocumentError::Io(path.to_owned(), cause))?;
    children.sort();
    for child in children {
        let name = child.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_document = name
            .rsplit_once('.')
            .is_some_and(|(stem, extension)| EXTENSIONS.contains(&extension) && !stem.ends_with(".schema"));
        if !name.starts_with('.') && (is_document || child.is_dir()) {
            collect_files(&child, depth + 1, files)?;
        }
    }
    Ok(())
}

/// Reads a text file of at most [`MAX_DOCUMENT_MIB`], or standard input for `-`.
pub(super) fn read_limited(path: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    source.take((MAX_DOCUMENT_MIB << 20) as u64 + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len()).map_err(io::Error::other)?;
    decode(&bytes).map_err(io::Error::other)
}

#[cfg(test)]
mod tests;
