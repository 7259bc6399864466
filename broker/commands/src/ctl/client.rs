//! A blocking client for a node's HTTP API, and helpers that print its responses.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rollcall_api::lenient;
use rollcall_api::paging::List;
use rollcall_api::problem::ProblemBody;
use rollcall_outbound::web;
use rollcall_util::{percent, text};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use ureq::http::{Request, Response, request};
use ureq::{Agent, AsSendBody, Body, SendBody};

use super::error::{ArgumentError, CtlError};
use crate::terminal::{Column, TextTable, print_all_fields, print_json};

/// How long a response may stall. Nodes send keep-alive comments on idle streams more often than this.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for connecting, and for the response headers of most requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The response timeout of slow requests such as uploads, which complete when other nodes have the file too.
const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(330);
/// The response timeout for a document, whose passwords the node hashes one by one.
const DOCUMENT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The largest JSON response, which is an export.
const MAX_JSON_RESPONSE_BYTES: u64 = 1 << 30;
/// How many items are requested per page of a list.
pub(super) const PAGE_SIZE: usize = 1_000;
const JSON_CONTENT_TYPE: &str = "application/json";

/// The options that say which node to connect to, and with which credentials.
#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// The URL of any node of the cluster
    #[arg(long, default_value = "http://127.0.0.1:8080", env = "ROLLCALL_URL", global = true, value_parser = parse_url)]
    url: String,
    /// The node's `http.token`, or its `http.viewer_token` for read-only commands
    #[arg(long, env = "ROLLCALL_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,
    /// PEM file with the CA that issued the node's certificate, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "ROLLCALL_CA_FILE", global = true)]
    ca_file: Option<PathBuf>,
}

impl ConnectArgs {
    pub fn new(url: String, token: Option<String>, ca_file: Option<PathBuf>) -> Self {
        Self { url, token, ca_file }
    }
}

/// A client for one node's HTTP API, with the output mode of the current command.
pub struct AdminClient<'a> {
    pub(super) agent: Agent,
    pub(super) connect_args: &'a ConnectArgs,
    pub(super) url: String,
    /// Print JSON instead of tables and confirmations.
    pub(super) json: bool,
    /// Fail every request except GET, as `--watch` requires.
    pub(super) read_only: bool,
    /// Preview which clients a change would disconnect, instead of making it.
    pub(super) dry_run: bool,
    /// The tenant that the command works in.
    pub(super) tenant: Option<&'a str>,
}

impl<'a> AdminClient<'a> {
    pub fn new(connect_args: &'a ConnectArgs) -> Self {
        // If the CA file cannot be read, no certificate is trusted, and `check_response` reports the file.
        let issuer = connect_args.ca_file.as_ref().map(|file| text::read(file).unwrap_or_default());
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_connect(Some(RESPONSE_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_per_read(Some(READ_TIMEOUT));
        let agent = web::configured_agent(config.build(), issuer.as_deref());
        Self {
            agent,
            connect_args,
            url: connect_args.url.clone(),
            json: false,
            read_only: false,
            dry_run: false,
            tenant: None,
        }
    }

    /// Returns the full URL. `path` is relative to `/api/v1/`, unless it starts with a slash.
    fn url_for(&self, path: &str) -> String {
        let prefix = if path.starts_with('/') { "" } else { "/api/v1/" };
        format!("{}{prefix}{path}{}", self.url.trim_end_matches('/'), self.tenant_filter_for(path))
    }

    /// Sends a request without a body. Any status other than 2xx is an error.
    pub fn send(&self, method: &str, path: &str, accept: &str) -> Result<Response<Body>, CtlError> {
        self.send_request(method, path, accept, None)
    }

    /// Sends a request with a JSON body.
    pub fn send_json(&self, method: &str, path: &str, body: &impl Serialize) -> Result<Response<Body>, CtlError> {
        self.send_request(method, path, JSON_CONTENT_TYPE, Some(json!(body).to_string()))
    }

    /// Sends a request with a JSON body, and returns the JSON response.
    pub(super) fn exchange_json(&self, method: &str, path: &str, body: &impl Serialize) -> Result<Value, CtlError> {
        self.read_json(path, self.send_json(method, path, body)?)
    }

    /// Sends a POST request with a text body of the given content type.
    pub(super) fn send_text(&self, path: &str, content_type: &str, text: String) -> Result<Response<Body>, CtlError> {
        self.check_method_allowed("POST")?;
        let request =
            self.build_request("POST", path, JSON_CONTENT_TYPE).header("content-type", content_type).body(text);
        self.check_response(path, request.map_err(Into::into).and_then(|request| self.agent.run(request)))
    }

    /// Streams a file in a PUT request, with the long timeout.
    pub(super) fn upload(&self, path: &str, mut from: impl Read) -> Result<Response<Body>, CtlError> {
        self.check_method_allowed("PUT")?;
        let request =
            self.build_request("PUT", path, JSON_CONTENT_TYPE).header("content-type", "application/octet-stream");
        self.send_with_timeout(path, request, SendBody::from_reader(&mut from), SLOW_RESPONSE_TIMEOUT)
    }

    /// Sends JSON in a POST request with the long timeout, and returns the JSON response.
    pub fn post(&self, path: &str, json: &str) -> Result<Value, CtlError> {
        self.check_method_allowed("POST")?;
        let request = self.build_request("POST", path, JSON_CONTENT_TYPE).header("content-type", JSON_CONTENT_TYPE);
        self.read_json(path, self.send_with_timeout(path, request, json, SLOW_RESPONSE_TIMEOUT)?)
    }

    /// Like [`Self::post`], for a document. The caller checks whether it may change anything.
    pub(super) fn post_document(&self, path: &str, json: &str) -> Result<Value, CtlError> {
        let request = self.build_request("POST", path, JSON_CONTENT_TYPE).header("content-type", JSON_CONTENT_TYPE);
        self.read_json(path, self.send_with_timeout(path, request, json, DOCUMENT_RESPONSE_TIMEOUT)?)
    }

    fn send_with_timeout(
        &self,
        path: &str,
        request: request::Builder,
        body: impl AsSendBody,
        timeout: Duration,
    ) -> Result<Response<Body>, CtlError> {
        let request = request.body(body).map_err(Into::into).and_then(|request| {
            let request = self
                .agent
                .configure_request(request)
                .timeout_recv_response(Some(timeout))
                .timeout_per_read(Some(timeout))
                .build();
            self.agent.run(request)
        });
        self.check_response(path, request)
    }

    fn build_request(&self, method: &str, path: &str, accept: &str) -> request::Builder {
        let request = Request::builder().method(method).uri(self.url_for(path)).header("accept", accept);
        match &self.connect_args.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn send_request(
        &self,
        method: &str,
        path: &str,
        accept: &str,
        body: Option<String>,
    ) -> Result<Response<Body>, CtlError> {
        self.check_method_allowed(method)?;
        let request = self.build_request(method, path, accept);
        let response = match (method, body) {
            ("GET" | "DELETE", None) => {
                request.body(()).map_err(Into::into).and_then(|request| self.agent.run(request))
            }
            (_, body) => {
                let request = request.header("content-type", JSON_CONTENT_TYPE).body(body.unwrap_or_default());
                request.map_err(Into::into).and_then(|request| self.agent.run(request))
            }
        };
        self.check_response(path, response)
    }

    /// Fails for a method that may change something if `--watch` or `--dry-run` is given.
    pub(super) fn check_method_allowed(&self, method: &str) -> Result<(), CtlError> {
        match method {
            "GET" => Ok(()),
            _ if self.read_only => Err(CtlError::WatchNotReadOnly),
            _ if self.dry_run => Err(CtlError::DryRunUnsupported),
            _ => Ok(()),
        }
    }

    /// Converts transport failures and non-2xx responses into a [`CtlError`].
    fn check_response(
        &self,
        path: &str,
        response: Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, CtlError> {
        let mut response = response.map_err(|cause| {
            let ca_file = self.connect_args.ca_file.as_ref().filter(|_| self.url.starts_with("https:"));
            let unreadable = ca_file.and_then(|file| Some((file, File::open(file).err()?)));
            if let Some((file, cause)) = unreadable {
                return CtlError::Io { name: format!("--ca-file {} (or ROLLCALL_CA_FILE)", file.display()), cause };
            }
            let url = self.url_for(path);
            let cause = Box::new(cause);
            if is_untrusted_certificate(&cause) {
                CtlError::UntrustedCertificate { url, cause }
            } else {
                CtlError::Unreachable { url, cause }
            }
        })?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        let text = response.body_mut().read_to_string().unwrap_or_default();
        // The response may come from a proxy, whose body is not a `ProblemBody`.
        let problem = serde_json::from_str(&text).and_then(|json| lenient::from_value(&json));
        let ProblemBody { kind, title, detail, errors, .. } = problem.unwrap_or_default();
        let detail = [detail, title].into_iter().find(|text| !text.is_empty()).unwrap_or(text);
        if !errors.is_empty() {
            return Err(CtlError::EntriesRefused { detail, errors });
        }
        if status == 401 {
            return Err(CtlError::Unauthorized { detail, has_token: self.connect_args.token.is_some() });
        }
        if kind == "urn:rollcall:problem:unknown-route" {
            let detail = format!("the node may run an older version that lacks this feature: {detail}");
            return Err(CtlError::Refused { status, detail });
        }
        Err(CtlError::Refused { status, detail })
    }

    /// Sends a GET request, and returns the JSON response.
    pub fn get(&self, path: &str) -> Result<Value, CtlError> {
        self.request_json("GET", path)
    }

    /// Sends a GET request, and parses the response.
    pub(crate) fn get_as<T: DeserializeOwned>(&self, path: &str) -> Result<T, CtlError> {
        self.parse(&self.get(path)?)
    }

    /// Parses a response, or a part of one. The node may be older or newer than this program.
    pub(crate) fn parse<T: DeserializeOwned>(&self, json: &Value) -> Result<T, CtlError> {
        lenient::from_value(json).map_err(|cause| self.unexpected_json(&cause))
    }

    /// Changes `json` as a `T`, and keeps the fields that this version does not know.
    pub(super) fn update<T: Serialize + DeserializeOwned>(
        &self,
        json: &mut Value,
        change: impl FnOnce(&mut T),
    ) -> Result<(), CtlError> {
        lenient::update(json, change).map_err(|cause| self.unexpected_json(&cause))
    }

    fn unexpected_json(&self, cause: &serde_json::Error) -> CtlError {
        CtlError::UnexpectedResponse { url: self.url.clone(), cause: cause.to_string() }
    }

    /// Fetches an optional part of a command's output. A failure is a warning that names `part`, and leaves the exit code
    /// unchanged. A 404 means that there is nothing to show.
    pub(super) fn get_or_warn<T: DeserializeOwned>(&self, path: &str, part: &str) -> Option<T> {
        match self.get_as(path) {
            Ok(response) => return Some(response),
            Err(CtlError::Refused { status: 404, .. }) => {}
            Err(error) => eprintln!("warning: {part} are not shown: {error}"),
        }
        None
    }

    /// Sends a request without a body, and returns the JSON response.
    pub(super) fn request_json(&self, method: &str, path: &str) -> Result<Value, CtlError> {
        self.read_json(path, self.send(method, path, JSON_CONTENT_TYPE)?)
    }

    pub(super) fn read_json(&self, path: &str, response: Response<Body>) -> Result<Value, CtlError> {
        let unexpected = |cause: String| CtlError::UnexpectedResponse { url: self.url_for(path), cause };
        let body = response.into_body().into_with_config().limit(MAX_JSON_RESPONSE_BYTES);
        let text = body.read_to_string().map_err(|cause| unexpected(cause.to_string()))?;
        serde_json::from_str(&text).map_err(|cause| unexpected(cause.to_string()))
    }

    /// Sends a GET request, and returns the response as text.
    pub(super) fn get_text(&self, path: &str) -> Result<String, CtlError> {
        let response = self.send("GET", path, "*/*")?.into_body().read_to_string();
        response.map_err(|cause| CtlError::UnexpectedResponse { url: self.url_for(path), cause: cause.to_string() })
    }

    /// Sends a GET request, and prints the response as JSON or with `print`.
    pub(super) fn show<T: DeserializeOwned>(&self, path: &str, print: impl FnOnce(T)) -> Result<(), CtlError> {
        self.print(&self.get(path)?, print)
    }

    /// Prints a response unchanged if `--json` is given. Otherwise it parses the response, and calls `print_human`.
    pub(super) fn print<T: DeserializeOwned>(
        &self,
        response: &Value,
        print_human: impl FnOnce(T),
    ) -> Result<(), CtlError> {
        if self.json {
            print_json(response);
        } else {
            print_human(self.parse(response)?);
        }
        Ok(())
    }

    /// Prints `json` if `--json` is given, and otherwise calls `print_human`.
    pub(super) fn print_json_or(&self, json: &Value, print_human: impl FnOnce()) {
        if self.json { print_json(json) } else { print_human() }
    }

    /// Prints a confirmation such as `eve was removed`. With `--json` it prints nothing, because programs check the
    /// exit code.
    pub(super) fn print_confirmation(&self, name: &str, confirmation: &str) {
        if !self.json {
            println!("{name} {confirmation}");
        }
    }

    /// Fetches all pages of a list, and prints them as a table or as one JSON object per line.
    pub(super) fn print_list<T: DeserializeOwned>(
        &self,
        list: &str,
        query: &str,
        columns: &[Column<T>],
    ) -> Result<(), CtlError> {
        self.print_table(&TextTable::from_items(&self.collect_items(list, query)?, columns));
        Ok(())
    }

    /// Fetches all pages of a list, and returns the items for a table. With `--json` it prints them, and returns none.
    pub(super) fn collect_items<T: DeserializeOwned>(&self, list: &str, query: &str) -> Result<Vec<T>, CtlError> {
        let mut items = Vec::new();
        self.visit_items(list, query, |item| self.print(item, |item| items.push(item)))?;
        Ok(items)
    }

    /// Fetches all pages of a list, and calls `visit` for each item.
    pub(super) fn visit_items(
        &self,
        list: &str,
        query: &str,
        mut visit: impl FnMut(&Value) -> Result<(), CtlError>,
    ) -> Result<(), CtlError> {
        let mut cursor = String::new();
        loop {
            let page: List<Value> = self.get_as(&format!("{list}?limit={PAGE_SIZE}{query}{cursor}"))?;
            page.items.iter().try_for_each(&mut visit)?;
            let Some(next) = page.next else { return Ok(()) };
            cursor = format!("&cursor={}", percent::encode(&next));
        }
    }

    /// Prints the table, unless `--json` is given and the items were already printed.
    pub(super) fn print_table(&self, table: &TextTable) {
        if !self.json {
            print!("{table}");
        }
    }

    /// Like [`Self::print_table`], but an empty table is followed by `hint` on standard error.
    pub(super) fn print_table_or_hint(&self, table: &TextTable, hint: &str) {
        self.print_table(table);
        if table.is_empty() && !self.json {
            eprintln!("{hint}");
        }
    }

    /// Fetches and prints a registry entry.
    pub(super) fn show_entry(&self, section: &str, name: &str) -> Result<(), CtlError> {
        self.show(&format!("{section}/{}", percent::encode(name)), |entry| print_all_fields(&entry))
    }

    /// Creates or replaces a registry entry, or previews that with `--dry-run`.
    pub(super) fn set_entry(&self, section: &str, name: &str, entry: &impl Serialize) -> Result<(), CtlError> {
        if self.dry_run {
            return self.dry_run_entry(section, name, Some(&json!(entry)));
        }
        self.put_and_confirm(&format!("{section}/{}", percent::encode(name)), name, entry)
    }

    /// Sends the entry `name` in a PUT request, and prints what has happened to it.
    pub(super) fn put_and_confirm(&self, path: &str, name: &str, entry: &impl Serialize) -> Result<(), CtlError> {
        let response = self.send_json("PUT", path, entry)?;
        let confirmation = match response.status().as_u16() {
            201 => "was created",
            _ if response.headers().contains_key("rollcall-unchanged") => "is unchanged",
            _ => "was changed",
        };
        self.print_confirmation(name, confirmation);
        for warning in response.headers().get_all("rollcall-warning").iter().filter_map(|value| value.to_str().ok()) {
            eprintln!("warning: {warning}");
        }
        Ok(())
    }

    /// Removes a registry entry, or previews that with `--dry-run`.
    pub(super) fn remove_entry(&self, section: &str, name: &str) -> Result<(), CtlError> {
        self.check_entry_in_scope(section, name)?;
        if self.dry_run {
            return self.dry_run_entry(section, name, None);
        }
        self.send("DELETE", &format!("{section}/{}", percent::encode(name)), JSON_CONTENT_TYPE)?;
        self.print_confirmation(name, "was removed");
        Ok(())
    }
}

/// Returns whether the TLS handshake failed because of the node's certificate.
fn is_untrusted_certificate(cause: &ureq::Error) -> bool {
    let ureq::Error::Io(cause) = cause else { return false };
    let cause = cause.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_) | rustls::Error::Other(_)))
}

/// Parses a node's URL from the command line, and adds `http://` if the scheme is missing.
pub fn parse_url(text: &str) -> Result<String, ArgumentError> {
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if web::is_url(&url) { Ok(url) } else { Err(ArgumentError::InvalidUrl) }
}

/// Appends the fields of the object `extra` to a response, for the output of `--json`.
pub(super) fn append_fields(response: &mut Value, extra: Value) {
    if let (Value::Object(fields), Value::Object(extra)) = (response, extra) {
        fields.extend(extra);
    }
}

/// Returns `&name=value` for each parameter that has a value, to be appended to a query string.
pub(super) fn query_suffix(parameters: &[(&str, Option<&str>)]) -> String {
    parameters.iter().filter_map(|(name, value)| Some(format!("&{name}={}", percent::encode((*value)?)))).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection};

    use super::*;

    #[test]
    fn untrusted_certificate_and_unreachable_node_are_distinct_errors() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(["localhost".into()]).unwrap().self_signed(&key).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config = config.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect_args = ConnectArgs {
            url: format!("https://localhost:{}", listener.local_addr().unwrap().port()),
            token: None,
            ca_file: None,
        };
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let failed = ServerConnection::new(Arc::new(config)).unwrap().complete_io(&mut socket);
            assert!(failed.is_err(), "the client closes the connection");
        });
        assert!(matches!(AdminClient::new(&connect_args).get("nodes"), Err(CtlError::UntrustedCertificate { .. })));
        server.join().unwrap();
        assert!(matches!(AdminClient::new(&connect_args).get("nodes"), Err(CtlError::Unreachable { .. })));
    }
}
