//! A client of a node's HTTP interface.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rollcall_outbound::web;
use rollcall_terminal::{TextTable, print_all_fields, print_json};
use rollcall_util::text;
use serde_json::Value;
use ureq::http::{Request, Response, request};
use ureq::{Agent, AsSendBody, Body, SendBody};

use super::error::CtlError;

/// A node sends a comment on a quiet stream more often than this.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// For most requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// For uploads, which are answered when other nodes have the file too.
const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(330);
/// Items on one page of a list.
pub(super) const PAGE_SIZE: usize = 1_000;
const JSON_CONTENT_TYPE: &str = "application/json";

/// Which node to ask, and how.
#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// The address of any node of the cluster
    #[arg(long, default_value = "http://127.0.0.1:8080", env = "ROLLCALL_URL", global = true, value_parser = parse_url)]
    url: String,
    /// The node's `http.token`, or its `http.viewer_token` for commands that change nothing
    #[arg(long, env = "ROLLCALL_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,
    /// PEM file with the authority that issued the node's certificate, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "ROLLCALL_CA_FILE", global = true)]
    ca_file: Option<PathBuf>,
}

impl ConnectArgs {
    pub fn new(url: String, token: Option<String>, ca_file: Option<PathBuf>) -> Self {
        Self { url, token, ca_file }
    }
}

/// A node, and how its answers are printed.
pub struct AdminClient<'a> {
    pub(super) agent: Agent,
    pub(super) connect_args: &'a ConnectArgs,
    pub(super) url: String,
    /// Print JSON for programs.
    pub(super) json: bool,
    /// Refuse requests that change something.
    pub(super) read_only: bool,
    /// Only tell whom a change would disconnect.
    pub(super) dry_run: bool,
}

impl<'a> AdminClient<'a> {
    pub fn new(connect_args: &'a ConnectArgs) -> Self {
        // If the file cannot be read, no certificate is trusted; `check` then reports the file.
        let issuer = connect_args.ca_file.as_ref().map(|file| text::read(file).unwrap_or_default());
        let agent = Agent::config_builder()
            .tls_config(web::tls_config(issuer.as_deref()))
            .http_status_as_error(false)
            .proxy(None)
            .timeout_connect(Some(RESPONSE_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .timeout_per_read(Some(READ_TIMEOUT))
            .build()
            .new_agent();
        Self { agent, connect_args, url: connect_args.url.clone(), json: false, read_only: false, dry_run: false }
    }

    /// `path` is below `/api/v1/`, unless it begins with a slash.
    fn url_for(&self, path: &str) -> String {
        let below = if path.starts_with('/') { "" } else { "/api/v1/" };
        format!("{}{below}{path}", self.url.trim_end_matches('/'))
    }

    pub fn send(&self, method: &str, path: &str, accept: &str) -> Result<Response<Body>, CtlError> {
        self.send_request(method, path, accept, None)
    }

    /// Sends JSON.
    pub(super) fn send_json(&self, method: &str, path: &str, body: &Value) -> Result<Response<Body>, CtlError> {
        self.send_request(method, path, JSON_CONTENT_TYPE, Some(body.to_string()))
    }

    /// Sends text that is not JSON.
    pub(super) fn send_text(&self, path: &str, content_type: &str, text: String) -> Result<Response<Body>, CtlError> {
        self.check_method_allowed("POST")?;
        let request = self.build_request("POST", path, JSON_CONTENT_TYPE).header("content-type", content_type).body(text);
        self.check_response(path, request.map_err(Into::into).and_then(|request| self.agent.run(request)))
    }

    /// Uploads a file, which may take long.
    pub(super) fn upload(&self, path: &str, mut from: impl Read) -> Result<Response<Body>, CtlError> {
        self.check_method_allowed("PUT")?;
        let request = self.build_request("PUT", path, JSON_CONTENT_TYPE).header("content-type", "application/octet-stream");
        self.send_with_long_timeout(path, request, SendBody::from_reader(&mut from))
    }

    /// Sends JSON that the cluster may need long for, and returns the JSON answer.
    pub fn post(&self, path: &str, json: &str) -> Result<Value, CtlError> {
        self.check_method_allowed("POST")?;
        let request = self.build_request("POST", path, JSON_CONTENT_TYPE).header("content-type", JSON_CONTENT_TYPE);
        self.read_json(path, self.send_with_long_timeout(path, request, json)?)
    }

    fn send_with_long_timeout(
        &self,
        path: &str,
        request: request::Builder,
        body: impl AsSendBody,
    ) -> Result<Response<Body>, CtlError> {
        let request = request.body(body).map_err(Into::into).and_then(|request| {
            let request = self.agent.configure_request(request).timeout_recv_response(Some(SLOW_RESPONSE_TIMEOUT)).build();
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

    fn send_request(&self, method: &str, path: &str, accept: &str, body: Option<String>) -> Result<Response<Body>, CtlError> {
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

    fn check_method_allowed(&self, method: &str) -> Result<(), CtlError> {
        match method {
            "GET" => Ok(()),
            _ if self.read_only => Err(CtlError::WatchNotReadOnly),
            _ if self.dry_run => Err(CtlError::DryRunUnsupported),
            _ => Ok(()),
        }
    }

    /// Makes an [`Error`] of everything that is not a success.
    fn check_response(&self, path: &str, response: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, CtlError> {
        let mut response = response.map_err(|cause| {
            let unreadable = self.connect_args.ca_file.as_ref().and_then(|file| Some((file, File::open(file).err()?)));
            if let Some((file, cause)) = unreadable {
                return CtlError::Io { name: format!("--ca-file {}", file.display()), cause };
            }
            let url = self.url_for(path);
            let cause = Box::new(cause);
            if is_untrusted_certificate(&cause) { CtlError::UntrustedCertificate { url, cause } } else { CtlError::Unreachable { url, cause } }
        })?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        let text = response.body_mut().read_to_string().unwrap_or_default();
        let problem: Value = serde_json::from_str(&text).unwrap_or_default();
        let detail = problem["detail"].as_str().or(problem["title"].as_str()).unwrap_or(&text).to_owned();
        if status == 401 {
            return Err(CtlError::Unauthorized { detail, has_token: self.connect_args.token.is_some() });
        }
        Err(CtlError::Refused { status, detail })
    }

    pub fn get(&self, path: &str) -> Result<Value, CtlError> {
        self.request_json("GET", path)
    }

    /// Sends a request without a body, and returns the JSON answer.
    pub(super) fn request_json(&self, method: &str, path: &str) -> Result<Value, CtlError> {
        self.read_json(path, self.send(method, path, JSON_CONTENT_TYPE)?)
    }

    pub(super) fn read_json(&self, path: &str, response: Response<Body>) -> Result<Value, CtlError> {
        let unexpected = |cause: String| CtlError::UnexpectedResponse { url: self.url_for(path), cause };
        let text = response.into_body().read_to_string().map_err(|cause| unexpected(cause.to_string()))?;
        serde_json::from_str(&text).map_err(|cause| unexpected(cause.to_string()))
    }

    /// Gets text that is not JSON.
    pub(super) fn get_text(&self, path: &str) -> Result<String, CtlError> {
        let response = self.send("GET", path, "*/*")?.into_body().read_to_string();
        response.map_err(|cause| CtlError::UnexpectedResponse { url: self.url_for(path), cause: cause.to_string() })
    }

    pub(super) fn show(&self, path: &str, print: impl FnOnce(&Value)) -> Result<(), CtlError> {
        self.print(&self.get(path)?, print);
        Ok(())
    }

    pub(super) fn print(&self, value: &Value, print_human: impl FnOnce(&Value)) {
        if self.json {
            print_json(value);
        } else {
            print_human(value);
        }
    }

    /// Tells people what was done. Programs have the exit code.
    pub(super) fn print_confirmation(&self, name: &str, done: &str) {
        if !self.json {
            println!("{name} {done}");
        }
    }

    /// Prints a whole list, as a table or as one JSON object per line.
    pub(super) fn print_list(&self, list: &str, query: &str, columns: &[&str]) -> Result<(), CtlError> {
        let mut table = TextTable::new(columns);
        self.for_each_item(list, query, |item| table.push_json(item))?;
        self.print_table(&table);
        Ok(())
    }

    /// Goes through a whole list. For programs, it prints each item as a JSON object.
    pub(super) fn for_each_item(&self, list: &str, query: &str, mut print_human: impl FnMut(&Value)) -> Result<(), CtlError> {
        let mut cursor = String::new();
        loop {
            let page = self.get(&format!("{list}?limit={PAGE_SIZE}{query}{cursor}"))?;
            for item in page["items"].as_array().into_iter().flatten() {
                self.print(item, &mut print_human);
            }
            let Some(next) = page["next"].as_str() else { return Ok(()) };
            cursor = format!("&cursor={}", encoded(next));
        }
    }

    /// Programs have got the items already.
    pub(super) fn print_table(&self, table: &TextTable) {
        if !self.json {
            print!("{table}");
        }
    }

    /// Prints an entry of the registry.
    pub(super) fn show_entry(&self, section: &str, name: &str) -> Result<(), CtlError> {
        self.show(&format!("{section}/{}", encoded(name)), print_all_fields)
    }

    /// Creates or replaces an entry of the registry.
    pub(super) fn set_entry(&self, section: &str, name: &str, entry: &Value) -> Result<(), CtlError> {
        if self.dry_run {
            return self.dry_run_entry(section, name, Some(entry));
        }
        let response = self.send_json("PUT", &format!("{section}/{}", encoded(name)), entry)?;
        self.print_confirmation(name, if response.status() == 201 { "was created" } else { "was changed" });
        Ok(())
    }

    pub(super) fn remove_entry(&self, section: &str, name: &str) -> Result<(), CtlError> {
        if self.dry_run {
            return self.dry_run_entry(section, name, None);
        }
        self.send("DELETE", &format!("{section}/{}", encoded(name)), JSON_CONTENT_TYPE)?;
        self.print_confirmation(name, "was removed");
        Ok(())
    }
}

/// Whether the handshake failed because of the node's certificate.
fn is_untrusted_certificate(cause: &ureq::Error) -> bool {
    let ureq::Error::Io(cause) = cause else { return false };
    let cause = cause.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// People often leave out `http://`.
pub fn parse_url(text: &str) -> Result<String, &'static str> {
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if web::is_url(&url) { Ok(url) } else { Err("an address such as http://127.0.0.1:8080") }
}

/// What follows a query's first parameter: those that have a value.
pub(super) fn query_suffix(given: &[(&str, Option<&str>)]) -> String {
    given.iter().filter_map(|(name, value)| Some(format!("&{name}={}", encoded((*value)?)))).collect()
}

/// Percent-encodes a segment of a path, or a value of a query.
pub(super) fn encoded(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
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
