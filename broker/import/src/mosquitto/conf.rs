//! `mosquitto.conf` and the files that it includes, sorted by what their lines belong to.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use crate::error::Error;
use crate::source::{self, Root};

/// The keys that belong to the last `listener` before them.
const OF_LISTENERS: &str = "accept_protocol_versions bind_interface cafile capath certfile ciphers ciphers_tls1.3 crlfile \
    dhparamfile disable_client_cert_date_checks enable_proxy_protocol http_dir keyfile listener_allow_anonymous \
    listener_auto_id_prefix max_connections max_qos max_topic_alias max_topic_alias_broker mount_point plugin_use protocol \
    proxy_protocol_v2_require_tls psk_hint require_certificate socket_domain tls_engine tls_engine_kpass_sha1 tls_keyform \
    tls_version use_identity_as_username use_subject_as_username use_username_as_clientid websockets_origin";
/// With those that begin with `bridge_`: the keys that belong to the last `connection`.
const OF_BRIDGES: &str = "address cleansession idle_timeout keepalive_interval local_cleansession local_clientid \
    local_password local_username notification_topic notifications notifications_local_only remote_clientid remote_password \
    remote_username restart_timeout round_robin start_type threshold topic try_private";
/// With those that begin with `plugin_opt_`: the keys that say who may do what.
const OF_SECURITY: &str = "acl_file allow_anonymous allow_zero_length_clientid global_plugin listener_allow_anonymous \
    password_file plugin plugin_load plugin_use";
/// Any of these before the first `listener` makes Mosquitto open port 1883, unless it has the value in [`DEFAULT_VALUES`].
const OPENING_DEFAULT_LISTENER: &str = "allow_zero_length_clientid bind_address bind_interface cafile capath certfile ciphers \
    ciphers_tls1.3 crlfile dhparamfile keyfile max_connections max_qos mount_point password_file plugin port protocol \
    psk_hint require_certificate socket_domain tls_engine use_identity_as_username use_subject_as_username \
    use_username_as_clientid";
const DEFAULT_VALUES: [(&str, &str); 8] = [
    ("allow_zero_length_clientid", "true"),
    ("max_connections", "-1"),
    ("max_qos", "2"),
    ("protocol", "mqtt"),
    ("require_certificate", "false"),
    ("use_identity_as_username", "false"),
    ("use_subject_as_username", "false"),
    ("use_username_as_clientid", "false"),
];
const OLDER_NAMES: [(&str, &str); 7] = [
    ("addresses", "address"),
    ("auth_plugin", "plugin"),
    ("clientid", "remote_clientid"),
    ("maximum_qos", "max_qos"),
    ("password", "remote_password"),
    ("retained_persistence", "persistence"),
    ("username", "remote_username"),
];

#[derive(Clone)]
pub struct Line {
    /// Today's name of the setting.
    pub key: String,
    pub value: String,
    /// The name as it is written.
    written: String,
    file: PathBuf,
    number: usize,
}

/// Lines that belong together.
#[derive(Default)]
pub struct Lines {
    /// Nobody has taken these yet.
    pub open: Vec<Line>,
    pub replaced: Vec<Line>,
}

#[derive(Default)]
pub struct Conf {
    pub general: Lines,
    /// Each with the line that begins it.
    pub listeners: Vec<(Line, Lines)>,
    pub bridges: Vec<(Line, Lines)>,
    /// Lines about a default listener that Mosquitto does not open.
    pub without_effect: Vec<Line>,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} {}", source::name(&self.file), self.number, self.written)
    }
}

impl Line {
    pub fn word(&self) -> &str {
        self.value.split_whitespace().next().unwrap_or_default()
    }

    pub fn flag(&self) -> Result<bool, Error> {
        match self.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.wrong("true or false")),
        }
    }

    pub fn number(&self) -> Result<i64, Error> {
        self.word().parse().map_err(|_| self.wrong("a whole number"))
    }

    pub fn wrong(&self, expected: &str) -> Error {
        Error::at(self.file.display(), format!("line {}: {} needs {expected}", self.number, self.written))
    }

    pub fn is_about_security(&self) -> bool {
        self.is_in(OF_SECURITY) || self.key.starts_with("plugin_opt_")
    }

    fn opens_default_listener(&self) -> bool {
        self.is_in(OPENING_DEFAULT_LISTENER) && !DEFAULT_VALUES.contains(&(&self.key, self.word()))
    }

    fn is_in(&self, keys: &str) -> bool {
        keys.split(' ').any(|key| key == self.key)
    }
}

impl Lines {
    /// The last line with this key.
    pub fn take(&mut self, key: &str) -> Option<Line> {
        let mut all = self.take_all(|line| line.key == key);
        let last = all.pop();
        self.replaced.extend(all);
        last
    }

    pub fn take_all(&mut self, is_wanted: impl Fn(&Line) -> bool) -> Vec<Line> {
        self.open.extract_if(.., |line| is_wanted(line)).collect()
    }

    /// Moves some lines into a group of their own.
    pub fn split_off(&mut self, is_wanted: impl Fn(&Line) -> bool) -> Lines {
        Lines { open: self.take_all(is_wanted), replaced: Vec::new() }
    }

    /// Takes a flag, and returns its line if it is on. One that is off stays, to be reported.
    pub fn take_if_on(&mut self, key: &str) -> Result<Option<Line>, Error> {
        Ok(if self.is_on(key)? { self.take(key) } else { None })
    }

    pub fn get(&self, key: &str) -> Option<&Line> {
        self.open.iter().rfind(|line| line.key == key)
    }

    pub fn is_on(&self, key: &str) -> Result<bool, Error> {
        self.get(key).map_or(Ok(false), Line::flag)
    }
}

impl Conf {
    pub fn read(file: &Path, root: &Root) -> Result<Self, Error> {
        let mut all = Lines::default();
        for line in lines(file)? {
            let included =
                if line.key == "include_dir" { files_in(&root.find(&line.value), &["conf"])? } else { vec![] };
            all.open.push(line);
            for file in included {
                all.open.extend(lines(&file)?);
            }
        }
        let is_per_listener = all.is_on("per_listener_settings")?;
        let mut conf = Conf::default();
        let mut default = Lines::default();
        let mut is_global_plugin = false;
        for mut line in all.open {
            if line.is_in("plugin global_plugin plugin_load") {
                is_global_plugin = line.key != "plugin";
            }
            let is_global =
                is_global_plugin && (line.is_in("global_plugin plugin_load") || line.key.starts_with("plugin_opt_"));
            if line.key == "include_dir" && line.file != file {
                // Mosquitto only follows it in the main file.
                line.key.clear();
            }
            if line.key == "listener" {
                conf.listeners.push((line, Lines::default()));
            } else if line.key == "connection" {
                conf.bridges.push((line, Lines::default()));
            } else if line.is_in("port bind_address") {
                default.open.push(line);
            } else if line.is_in(OF_BRIDGES) || line.key.starts_with("bridge_") {
                conf.bridges
                    .last_mut()
                    .ok_or_else(|| line.wrong("a line `connection NAME` before it"))?
                    .1
                    .open
                    .push(line);
            } else if line.is_in(OF_LISTENERS) || (is_per_listener && line.is_about_security() && !is_global) {
                conf.listeners.last_mut().map_or(&mut default, |(_, lines)| lines).open.push(line);
            } else {
                conf.general.open.push(line);
            }
        }
        conf.add_default_listener(default);
        Ok(conf)
    }

    /// The lines before the first `listener` are about one that needs no such line.
    fn add_default_listener(&mut self, mut lines: Lines) {
        let Some(opening) = lines.open.iter().find(|line| line.opens_default_listener()).cloned() else {
            if self.listeners.is_empty() {
                self.general.open.extend(lines.take_all(Line::is_about_security));
            }
            self.without_effect = lines.open;
            return;
        };
        let is_local = self.listeners.is_empty() && lines.get("bind_address").is_none();
        let address = if is_local { "1883 127.0.0.1" } else { "1883" };
        let first = lines.take("port").unwrap_or(Line { value: address.into(), ..opening });
        let is_taken = self.listeners.iter().any(|(other, _)| other.word() == first.word());
        if first.key != "port" && is_taken {
            self.without_effect = lines.open;
        } else {
            self.listeners.insert(0, (first, lines));
        }
    }
}

fn lines(file: &Path) -> Result<Vec<Line>, Error> {
    let mut lines = Vec::new();
    for (text, number) in source::read(file)?.lines().map(str::trim).zip(1..) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let is_key = |key: &str| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        // The line is not quoted: this may be the password file, given by mistake.
        let wrong =
            || Error::at(file.display(), format!("line {number}: expected the name of a setting and its value"));
        let (written, value) = text.split_once([' ', '\t']).filter(|(key, _)| is_key(key)).ok_or_else(wrong)?;
        let key = OLDER_NAMES.iter().find(|(older, _)| *older == written).map_or(written, |(_, key)| key);
        // This one belongs to the plugin before it, like an option.
        let key = if key == "auth_plugin_deny_special_chars" { "plugin_opt_deny_special_chars" } else { key };
        let key = key.replacen("auth_opt_", "plugin_opt_", 1);
        lines.push(Line { key, value: value.trim().into(), written: written.into(), file: file.into(), number });
    }
    Ok(lines)
}

/// The files of a folder that have one of these extensions, in Mosquitto's order: `A`, `a`, `B`, `b`.
pub fn files_in(folder: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>, Error> {
    let files = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = files.map_err(|cause| source::unreadable(folder, &cause))?;
    files.retain(|file| extensions.iter().any(|wanted| file.extension().is_some_and(|given| given == *wanted)));
    files
        .sort_by_cached_key(|file| source::name(file).bytes().map(|b| (b.to_ascii_uppercase(), b)).collect::<Vec<_>>());
    Ok(files)
}
