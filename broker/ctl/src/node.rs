//! A client of a node's HTTP interface.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rollcall_outbound::web;
use rollcall_terminal::{Table, print_all, print_json};
use rollcall_util::text;
use serde_json::Value;
use ureq::http::{Request, Response, request};
use ureq::{Agent, AsSendBody, Body, SendBody};

use super::error::Error;

/// A node sends a comment on a quiet stream more often than this.
const SILENCE: Duration = Duration::from_secs(60);
/// For most requests.
const ANSWER: Duration = Duration::from_secs(30);
/// For uploads, which are answered when other nodes have the file too.
const UPLOAD: Duration = Duration::from_secs(330);
/// Items on one page of a list.
pub(super) const PAGE: usize = 1_000;
const JSON: &str = "application/json";

/// Which node to ask, and how.
#[derive(Debug, Args)]
pub struct Access {
    /// The address of any node of the cluster
    #[arg(long, default_value = "http://127.0.0.1:8080", env = "ROLLCALL_URL", global = true, value_parser = url)]
    url: String,
    /// The node's `http.token`, or its `http.viewer_token` for commands that change nothing
    #[arg(long, env = "ROLLCALL_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,
    /// PEM file with the authority that issued the node's certificate, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "ROLLCALL_CA_FILE", global = true)]
    ca_file: Option<PathBuf>,
}

impl Access {
    pub fn new(url: String, token: Option<String>, ca_file: Option<PathBuf>) -> Self {
        Self { url, token, ca_file }
    }
}

/// A node, and how its answers are printed.
pub struct Node<'a> {
    pub(super) agent: Agent,
    pub(super) access: &'a Access,
    pub(super) url: String,
    /// Print JSON for programs.
    pub(super) json: bool,
    /// Refuse requests that change something.
    pub(super) read_only: bool,
    /// Only tell whom a change would disconnect.
    pub(super) dry_run: bool,
}

impl<'a> Node<'a> {
    pub fn new(access: &'a Access) -> Self {
        // If the file cannot be read, no certificate is trusted; `check` then reports the file.
        let issuer = access.ca_file.as_ref().map(|file| text::read(file).unwrap_or_default());
        let agent = Agent::config_builder()
            .tls_config(web::tls(issuer.as_deref()))
            .http_status_as_error(false)
            .proxy(None)
            .timeout_connect(Some(ANSWER))
            .timeout_recv_response(Some(ANSWER))
            .timeout_per_read(Some(SILENCE))
            .build()
            .new_agent();
        Self { agent, access, url: access.url.clone(), json: false, read_only: false, dry_run: false }
    }

    /// `path` is below `/api/v1/`, unless it begins with a slash.
    fn url(&self, path: &str) -> String {
        let below = if path.starts_with('/') { "" } else { "/api/v1/" };
        format!("{}{below}{path}", self.url.trim_end_matches('/'))
    }

    pub fn send(&self, method: &str, path: &str, accept: &str) -> Result<Response<Body>, Error> {
        self.exchange(method, path, accept, None)
    }

    /// Sends JSON.
    pub(super) fn send_json(&self, method: &str, path: &str, body: &Value) -> Result<Response<Body>, Error> {
        self.exchange(method, path, JSON, Some(body.to_string()))
    }

    /// Sends text that is not JSON.
    pub(super) fn send_text(&self, path: &str, kind: &str, text: String) -> Result<Response<Body>, Error> {
        self.refuse_changes("POST")?;
        let request = self.request("POST", path, JSON).header("content-type", kind).body(text);
        self.check(path, request.map_err(Into::into).and_then(|request| self.agent.run(request)))
    }

    /// Uploads a file, which may take long.
    pub(super) fn upload(&self, path: &str, mut from: impl Read) -> Result<Response<Body>, Error> {
        self.refuse_changes("PUT")?;
        let request = self.request("PUT", path, JSON).header("content-type", "application/octet-stream");
        self.send_slowly(path, request, SendBody::from_reader(&mut from))
    }

    /// Sends JSON that the cluster may need long for, and returns the JSON answer.
    pub fn post(&self, path: &str, json: &str) -> Result<Value, Error> {
        self.refuse_changes("POST")?;
        let request = self.request("POST", path, JSON).header("content-type", JSON);
        self.read(path, self.send_slowly(path, request, json)?)
    }

    fn send_slowly(
        &self,
        path: &str,
        request: request::Builder,
        body: impl AsSendBody,
    ) -> Result<Response<Body>, Error> {
        let request = request.body(body).map_err(Into::into).and_then(|request| {
            let request = self.agent.configure_request(request).timeout_recv_response(Some(UPLOAD)).build();
            self.agent.run(request)
        });
        self.check(path, request)
    }

    fn request(&self, method: &str, path: &str, accept: &str) -> request::Builder {
        let request = Request::builder().method(method).uri(self.url(path)).header("accept", accept);
        match &self.access.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn exchange(&self, method: &str, path: &str, accept: &str, body: Option<String>) -> Result<Response<Body>, Error> {
        self.refuse_changes(method)?;
        let request = self.request(method, path, accept);
        let answer = match (method, body) {
            ("GET" | "DELETE", None) => {
                request.body(()).map_err(Into::into).and_then(|request| self.agent.run(request))
            }
            (_, body) => {
                let request = request.header("content-type", JSON).body(body.unwrap_or_default());
                request.map_err(Into::into).and_then(|request| self.agent.run(request))
            }
        };
        self.check(path, answer)
    }

    fn refuse_changes(&self, method: &str) -> Result<(), Error> {
        match method {
            "GET" => Ok(()),
            _ if self.read_only => Err(Error::WatchesChanges),
            _ if self.dry_run => Err(Error::NoDryRun),
            _ => Ok(()),
        }
    }

    /// Makes an [`Error`] of everything that is not a success.
    fn check(&self, path: &str, answer: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, Error> {
        let mut answer = answer.map_err(|cause| {
            let unreadable = self.access.ca_file.as_ref().and_then(|file| Some((file, File::open(file).err()?)));
            if let Some((file, cause)) = unreadable {
                return Error::Input { name: format!("--ca-file {}", file.display()), cause };
            }
            let url = self.url(path);
            let cause = Box::new(cause);
            if is_untrusted(&cause) { Error::NotTrusted { url, cause } } else { Error::Unreachable { url, cause } }
        })?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        let status = answer.status().as_u16();
        let text = answer.body_mut().read_to_string().unwrap_or_default();
        let problem: Value = serde_json::from_str(&text).unwrap_or_default();
        let detail = problem["detail"].as_str().or(problem["title"].as_str()).unwrap_or(&text).to_owned();
        if status == 401 {
            return Err(Error::NotSignedIn { detail, is_given: self.access.token.is_some() });
        }
        Err(Error::Refused { status, detail })
    }

    pub fn get(&self, path: &str) -> Result<Value, Error> {
        self.ask("GET", path)
    }

    /// Sends a request without a body, and returns the JSON answer.
    pub(super) fn ask(&self, method: &str, path: &str) -> Result<Value, Error> {
        self.read(path, self.send(method, path, JSON)?)
    }

    pub(super) fn read(&self, path: &str, answer: Response<Body>) -> Result<Value, Error> {
        let not_ours = |cause: String| Error::NotOurs { url: self.url(path), cause };
        let text = answer.into_body().read_to_string().map_err(|cause| not_ours(cause.to_string()))?;
        serde_json::from_str(&text).map_err(|cause| not_ours(cause.to_string()))
    }

    /// Gets text that is not JSON.
    pub(super) fn text(&self, path: &str) -> Result<String, Error> {
        let answer = self.send("GET", path, "*/*")?.into_body().read_to_string();
        answer.map_err(|cause| Error::NotOurs { url: self.url(path), cause: cause.to_string() })
    }

    pub(super) fn show(&self, path: &str, print: impl FnOnce(&Value)) -> Result<(), Error> {
        self.print(&self.get(path)?, print);
        Ok(())
    }

    pub(super) fn print(&self, value: &Value, for_people: impl FnOnce(&Value)) {
        if self.json {
            print_json(value);
        } else {
            for_people(value);
        }
    }

    /// Tells people what was done. Programs have the exit code.
    pub(super) fn tell(&self, name: &str, done: &str) {
        if !self.json {
            println!("{name} {done}");
        }
    }

    /// Prints a whole list, as a table or as one JSON object per line.
    pub(super) fn pages(&self, list: &str, query: &str, columns: &[&str]) -> Result<(), Error> {
        let mut table = Table::new(columns);
        self.each(list, query, |item| table.add(item))?;
        self.print_table(&table);
        Ok(())
    }

    /// Goes through a whole list. For programs, it prints each item as a JSON object.
    pub(super) fn each(&self, list: &str, query: &str, mut for_people: impl FnMut(&Value)) -> Result<(), Error> {
        let mut cursor = String::new();
        loop {
            let page = self.get(&format!("{list}?limit={PAGE}{query}{cursor}"))?;
            for item in page["items"].as_array().into_iter().flatten() {
                self.print(item, &mut for_people);
            }
            let Some(next) = page["next"].as_str() else { return Ok(()) };
            cursor = format!("&cursor={}", encoded(next));
        }
    }

    /// Programs have got the items already.
    pub(super) fn print_table(&self, table: &Table) {
        if !self.json {
            print!("{table}");
        }
    }

    /// Prints an entry of the registry.
    pub(super) fn show_entry(&self, section: &str, name: &str) -> Result<(), Error> {
        self.show(&format!("{section}/{}", encoded(name)), print_all)
    }

    /// Creates or replaces an entry of the registry.
    pub(super) fn set_entry(&self, section: &str, name: &str, entry: &Value) -> Result<(), Error> {
        if self.dry_run {
            return self.try_entry(section, name, Some(entry));
        }
        let answer = self.send_json("PUT", &format!("{section}/{}", encoded(name)), entry)?;
        self.tell(name, if answer.status() == 201 { "was created" } else { "was changed" });
        Ok(())
    }

    pub(super) fn remove_entry(&self, section: &str, name: &str) -> Result<(), Error> {
        if self.dry_run {
            return self.try_entry(section, name, None);
        }
        self.send("DELETE", &format!("{section}/{}", encoded(name)), JSON)?;
        self.tell(name, "was removed");
        Ok(())
    }
}

/// Whether the handshake failed because of the node's certificate.
fn is_untrusted(cause: &ureq::Error) -> bool {
    let ureq::Error::Io(cause) = cause else { return false };
    let cause = cause.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// People often leave out `http://`.
pub fn url(text: &str) -> Result<String, &'static str> {
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if web::is_url(&url) { Ok(url) } else { Err("an address such as http://127.0.0.1:8080") }
}

/// What follows a query's first parameter: those that have a value.
pub(super) fn parameters(given: &[(&str, Option<&str>)]) -> String {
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
    fn an_untrusted_certificate_is_told_from_a_node_that_does_not_answer() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(["localhost".into()]).unwrap().self_signed(&key).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config = config.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let access = Access {
            url: format!("https://localhost:{}", listener.local_addr().unwrap().port()),
            token: None,
            ca_file: None,
        };
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let failed = ServerConnection::new(Arc::new(config)).unwrap().complete_io(&mut socket);
            assert!(failed.is_err(), "the client closes the connection");
        });
        assert!(matches!(Node::new(&access).get("nodes"), Err(Error::NotTrusted { .. })));
        server.join().unwrap();
        assert!(matches!(Node::new(&access).get("nodes"), Err(Error::Unreachable { .. })));
    }
}
