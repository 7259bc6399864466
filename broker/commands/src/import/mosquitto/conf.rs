//! Parses `mosquitto.conf` and its includes, and groups the lines by the listener or bridge that they belong to.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use crate::import::error::ImportError;
use crate::import::source::{self, PathResolver};

/// The keys that belong to the preceding `listener`.
const LISTENER_KEYS: &str = "accept_protocol_versions bind_interface cafile capath certfile ciphers ciphers_tls1.3 crlfile \
    dhparamfile disable_client_cert_date_checks enable_proxy_protocol http_dir keyfile listener_allow_anonymous \
    listener_auto_id_prefix max_connections max_qos max_topic_alias max_topic_alias_broker mount_point plugin_use protocol \
    proxy_protocol_v2_require_tls psk_hint require_certificate socket_domain tls_engine tls_engine_kpass_sha1 tls_keyform \
    tls_version use_identity_as_username use_subject_as_username use_username_as_clientid websockets_origin";
/// The keys that belong to the preceding `connection`, in addition to those that begin with `bridge_`.
const BRIDGE_KEYS: &str = "address cleansession idle_timeout keepalive_interval local_cleansession local_clientid \
    local_password local_username notification_topic notifications notifications_local_only remote_clientid remote_password \
    remote_username restart_timeout round_robin start_type threshold topic try_private";
/// The authentication and authorization keys, in addition to those that begin with `plugin_opt_`.
const SECURITY_KEYS: &str = "acl_file allow_anonymous allow_zero_length_clientid global_plugin listener_allow_anonymous \
    password_file plugin plugin_load plugin_use";
/// Any of these before the first `listener` makes Mosquitto open port 1883, unless it has the value in [`DEFAULT_LISTENER_VALUES`].
const DEFAULT_LISTENER_KEYS: &str = "allow_zero_length_clientid bind_address bind_interface cafile capath certfile ciphers \
    ciphers_tls1.3 crlfile dhparamfile keyfile max_connections max_qos mount_point password_file plugin port protocol \
    psk_hint require_certificate socket_domain tls_engine use_identity_as_username use_subject_as_username \
    use_username_as_clientid";
/// The default of some [`DEFAULT_LISTENER_KEYS`]. Setting a key to its default does not open the default listener.
const DEFAULT_LISTENER_VALUES: [(&str, &str); 8] = [
    ("allow_zero_length_clientid", "true"),
    ("max_connections", "-1"),
    ("max_qos", "2"),
    ("protocol", "mqtt"),
    ("require_certificate", "false"),
    ("use_identity_as_username", "false"),
    ("use_subject_as_username", "false"),
    ("use_username_as_clientid", "false"),
];
/// Former names of settings, each with its current name.
const LEGACY_NAMES: [(&str, &str); 7] = [
    ("addresses", "address"),
    ("auth_plugin", "plugin"),
    ("clientid", "remote_clientid"),
    ("maximum_qos", "max_qos"),
    ("password", "remote_password"),
    ("retained_persistence", "persistence"),
    ("username", "remote_username"),
];

/// One setting in a Mosquitto configuration file. It is displayed as its file, line number and name.
#[derive(Clone)]
pub struct ConfLine {
    /// The current name of the setting, even if the file uses a former one.
    pub key: String,
    pub value: String,
    /// The name as the file spells it.
    written_key: String,
    file: PathBuf,
    line_number: usize,
}

/// A group of configuration lines, from which translators remove those that they handle.
#[derive(Default)]
pub struct ConfLines {
    /// The lines that no translator has taken yet.
    pub unprocessed: Vec<ConfLine>,
    /// The lines that a later line with the same key overrides.
    pub overridden: Vec<ConfLine>,
}

/// A parsed Mosquitto configuration.
#[derive(Default)]
pub struct MosquittoConf {
    /// The lines that belong to no listener or bridge.
    pub general: ConfLines,
    /// Each listener's first line, and its other lines.
    pub listeners: Vec<(ConfLine, ConfLines)>,
    /// Each bridge's `connection` line, and its other lines.
    pub bridges: Vec<(ConfLine, ConfLines)>,
    /// Lines about a default listener that Mosquitto does not open.
    pub ineffective_lines: Vec<ConfLine>,
}

impl fmt::Display for ConfLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} {}", source::file_name(&self.file), self.line_number, self.written_key)
    }
}

impl ConfLine {
    /// Returns the first word of the value.
    pub fn first_word(&self) -> &str {
        self.value.split_whitespace().next().unwrap_or_default()
    }

    pub fn parse_bool(&self) -> Result<bool, ImportError> {
        match self.first_word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.error_expecting("true or false")),
        }
    }

    pub fn parse_integer(&self) -> Result<i64, ImportError> {
        self.first_word().parse().map_err(|_| self.error_expecting("a whole number"))
    }

    /// Returns an error that says this line needs `expected`.
    pub fn error_expecting(&self, expected: &str) -> ImportError {
        ImportError::input(
            self.file.display(),
            format!("line {}: {} needs {expected}", self.line_number, self.written_key),
        )
    }

    /// Returns whether this line configures authentication, authorization or a plugin.
    pub fn is_security_setting(&self) -> bool {
        self.has_key_in(SECURITY_KEYS) || self.key.starts_with("plugin_opt_")
    }

    fn opens_default_listener(&self) -> bool {
        self.has_key_in(DEFAULT_LISTENER_KEYS) && !DEFAULT_LISTENER_VALUES.contains(&(&self.key, self.first_word()))
    }

    /// Returns whether this line's key is one of the space-separated `keys`.
    fn has_key_in(&self, keys: &str) -> bool {
        keys.split(' ').any(|key| key == self.key)
    }
}

impl ConfLines {
    /// Removes all lines with this key, and returns the last one, which is the one that Mosquitto applies.
    pub fn take(&mut self, key: &str) -> Option<ConfLine> {
        let mut all_lines = self.take_all(|line| line.key == key);
        let last = all_lines.pop();
        self.overridden.extend(all_lines);
        last
    }

    /// Removes and returns all matching lines.
    pub fn take_all(&mut self, is_wanted: impl Fn(&ConfLine) -> bool) -> Vec<ConfLine> {
        self.unprocessed.extract_if(.., |line| is_wanted(line)).collect()
    }

    /// Moves the matching lines into a new group.
    pub fn split_off(&mut self, is_wanted: impl Fn(&ConfLine) -> bool) -> ConfLines {
        ConfLines { unprocessed: self.take_all(is_wanted), overridden: Vec::new() }
    }

    /// Removes and returns a boolean setting if it is true. A false one is left in place, to be reported.
    pub fn take_if_on(&mut self, key: &str) -> Result<Option<ConfLine>, ImportError> {
        Ok(if self.is_on(key)? { self.take(key) } else { None })
    }

    /// Returns the last line with this key, without removing it.
    pub fn get(&self, key: &str) -> Option<&ConfLine> {
        self.unprocessed.iter().rfind(|line| line.key == key)
    }

    /// Returns whether a boolean setting is true. A missing one counts as false.
    pub fn is_on(&self, key: &str) -> Result<bool, ImportError> {
        self.get(key).map_or(Ok(false), ConfLine::parse_bool)
    }
}

impl MosquittoConf {
    /// Reads `file` and the files in its `include_dir`s.
    pub fn read(file: &Path, root: &PathResolver) -> Result<Self, ImportError> {
        let mut all_lines = ConfLines::default();
        for line in read_lines(file)? {
            let included =
                if line.key == "include_dir" { list_files(&root.resolve(&line.value), &["conf"])? } else { vec![] };
            all_lines.unprocessed.push(line);
            for file in included {
                all_lines.unprocessed.extend(read_lines(&file)?);
            }
        }
        let is_per_listener = all_lines.is_on("per_listener_settings")?;
        let mut conf = MosquittoConf::default();
        let mut default = ConfLines::default();
        let mut is_global_plugin = false;
        for mut line in all_lines.unprocessed {
            if line.has_key_in("plugin global_plugin plugin_load") {
                is_global_plugin = line.key != "plugin";
            }
            let is_global = is_global_plugin
                && (line.has_key_in("global_plugin plugin_load") || line.key.starts_with("plugin_opt_"));
            if line.key == "include_dir" && line.file != file {
                // Mosquitto only follows it in the main file.
                line.key.clear();
            }
            if line.key == "listener" {
                conf.listeners.push((line, ConfLines::default()));
            } else if line.key == "connection" {
                conf.bridges.push((line, ConfLines::default()));
            } else if line.has_key_in("port bind_address") {
                default.unprocessed.push(line);
            } else if line.has_key_in(BRIDGE_KEYS) || line.key.starts_with("bridge_") {
                conf.bridges
                    .last_mut()
                    .ok_or_else(|| line.error_expecting("a line `connection NAME` before it"))?
                    .1
                    .unprocessed
                    .push(line);
            } else if line.has_key_in(LISTENER_KEYS) || (is_per_listener && line.is_security_setting() && !is_global) {
                conf.listeners.last_mut().map_or(&mut default, |(_, lines)| lines).unprocessed.push(line);
            } else {
                conf.general.unprocessed.push(line);
            }
        }
        conf.add_default_listener(default);
        Ok(conf)
    }

    /// Adds Mosquitto's implicit default listener if `lines`, which precede the first `listener`, make Mosquitto open
    /// it.
    fn add_default_listener(&mut self, mut lines: ConfLines) {
        let Some(opening) = lines.unprocessed.iter().find(|line| line.opens_default_listener()).cloned() else {
            if self.listeners.is_empty() {
                self.general.unprocessed.extend(lines.take_all(ConfLine::is_security_setting));
            }
            self.ineffective_lines = lines.unprocessed;
            return;
        };
        let is_local = self.listeners.is_empty() && lines.get("bind_address").is_none();
        let address = if is_local { "1883 127.0.0.1" } else { "1883" };
        let first = lines.take("port").unwrap_or(ConfLine { value: address.into(), ..opening });
        let is_taken = self.listeners.iter().any(|(other, _)| other.first_word() == first.first_word());
        if first.key != "port" && is_taken {
            self.ineffective_lines = lines.unprocessed;
        } else {
            self.listeners.insert(0, (first, lines));
        }
    }
}

fn read_lines(file: &Path) -> Result<Vec<ConfLine>, ImportError> {
    let mut lines = Vec::new();
    for (text, line_number) in source::read(file)?.lines().map(str::trim).zip(1..) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let is_key = |key: &str| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        // The error must not quote the line: this may be the password file, given by mistake.
        let invalid_line = || {
            ImportError::input(
                file.display(),
                format!("line {line_number}: expected the name of a setting and its value"),
            )
        };
        let (written_key, value) =
            text.split_once([' ', '\t']).filter(|(key, _)| is_key(key)).ok_or_else(invalid_line)?;
        let key = LEGACY_NAMES.iter().find(|(older, _)| *older == written_key).map_or(written_key, |(_, key)| key);
        // This one belongs to the plugin before it, like an option.
        let key = if key == "auth_plugin_deny_special_chars" { "plugin_opt_deny_special_chars" } else { key };
        let key = key.replacen("auth_opt_", "plugin_opt_", 1);
        lines.push(ConfLine {
            key,
            value: value.trim().into(),
            written_key: written_key.into(),
            file: file.into(),
            line_number,
        });
    }
    Ok(lines)
}

/// Lists the files in `dir` that have one of these extensions, in Mosquitto's order: `A`, `a`, `B`, `b`.
pub fn list_files(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>, ImportError> {
    let files = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = files.map_err(|cause| source::read_error(dir, &cause))?;
    files.retain(|file| extensions.iter().any(|wanted| file.extension().is_some_and(|given| given == *wanted)));
    files.sort_by_cached_key(|file| {
        source::file_name(file).bytes().map(|b| (b.to_ascii_uppercase(), b)).collect::<Vec<_>>()
    });
    Ok(files)
}
