//! Templates for HTTP requests, with EMQX-style placeholders such as `${username}` in the URL, the headers and the body
//! fields.

use rollcall_config::SecretString;
use rollcall_config::access::HttpMethod;
use rollcall_util::percent;
use rollcall_util::template::{Segment, segments};
use serde_json::{Map, Value};
use ureq::http::header::{AUTHORIZATION, CONTENT_TYPE};
use ureq::http::{HeaderName, Method, Request};

use super::HttpAuthConfigError;
use crate::policy::expand_variables;

/// The placeholders that every template may use.
const COMMON_PLACEHOLDERS: [&str; 8] =
    ["username", "clientid", "peerhost", "cert_common_name", "cert_subject", "proto_name", "mountpoint", "token"];
const FORM_CONTENT_TYPE: &str = "application/x-www-form-urlencoded";

/// Why a request template is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RequestTemplateError {
    #[error("write each header as \"name: value\"")]
    MalformedHeader,
    #[error("write each field of the body as \"name=value\"")]
    MalformedField,
    #[error("there is no placeholder ${{{name}}}, only {}", known.join(", "))]
    UnknownPlaceholder { name: String, known: Vec<String> },
    #[error("the host must not have a placeholder, or clients could choose the server")]
    PlaceholderInHost,
    #[error("the URL or a header is not valid, or a }} is missing")]
    InvalidRequest,
}

/// The configuration from which a [`RequestTemplate`] is built.
#[derive(Clone, Copy)]
pub struct RequestTemplateConfig<'a> {
    /// The configuration key of the URL, for logs and errors.
    pub config_key: &'static str,
    pub url: &'a str,
    pub method: HttpMethod,
    pub headers: &'a [String],
    pub body: &'a [String],
    pub token: Option<&'a SecretString>,
    /// The placeholders that are sent as body fields if the configuration names none.
    pub default_fields: &'a [&'a str],
    /// Placeholders in addition to the common ones. One that ends in a dot is a prefix for any name.
    pub extra_placeholders: &'a [&'a str],
}

/// A validated template from which the HTTP request for a client is rendered.
pub struct RequestTemplate {
    pub config_key: &'static str,
    url: String,
    method: HttpMethod,
    headers: Vec<(HeaderName, String)>,
    fields: Vec<(String, String)>,
    token: Option<SecretString>,
}

impl RequestTemplate {
    /// Parses and validates a template.
    ///
    /// # Errors
    /// Fails if a header, a field or a placeholder is invalid.
    pub fn new(settings: RequestTemplateConfig<'_>) -> Result<Self, HttpAuthConfigError> {
        let RequestTemplateConfig { config_key, url, method, headers, body, token, default_fields, extra_placeholders } =
            settings;
        let invalid = |source| HttpAuthConfigError::Template { config_key, source };
        let header = |line: &String| {
            let (name, value) = line.split_once(':')?;
            Some((name.trim().parse().ok()?, value.trim().to_owned()))
        };
        let headers = headers.iter().map(header).collect::<Option<_>>();
        let headers = headers.ok_or_else(|| invalid(RequestTemplateError::MalformedHeader))?;
        let field =
            |line: &String| line.split_once('=').map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()));
        let fields = body.iter().map(field).collect::<Option<Vec<_>>>();
        let mut fields = fields.ok_or_else(|| invalid(RequestTemplateError::MalformedField))?;
        if fields.is_empty() && !url.contains("${") {
            fields.extend(default_fields.iter().map(|name| ((*name).to_owned(), format!("${{{name}}}"))));
        }
        let mut template =
            RequestTemplate { config_key, url: url.to_owned(), method, headers, fields, token: token.cloned() };
        if token.is_some() && !template.uses_placeholder("token") && template.header(&AUTHORIZATION).is_none() {
            template.headers.push((AUTHORIZATION, "Bearer ${token}".into()));
        }
        if method == HttpMethod::Post && template.header(&CONTENT_TYPE).is_none() {
            template.headers.push((CONTENT_TYPE, "application/json".into()));
        }
        template.check(&[&COMMON_PLACEHOLDERS[..], extra_placeholders].concat()).map_err(invalid)?;
        Ok(template)
    }

    fn check(&self, known: &[&str]) -> Result<(), RequestTemplateError> {
        let is_known = |name: &str| {
            name == "$"
                || known
                    .iter()
                    .any(|candidate| *candidate == name || candidate.ends_with('.') && name.starts_with(candidate))
        };
        for segment in self.template_strings().flat_map(|text| segments(text)) {
            if let Ok(Segment::Variable(name)) = segment
                && !is_known(name)
            {
                let known = known.iter().map(ToString::to_string).collect();
                return Err(RequestTemplateError::UnknownPlaceholder { name: name.to_owned(), known });
            }
        }
        if self.url.split(['/', '?']).nth(2).is_some_and(|host| host.contains("${")) {
            return Err(RequestTemplateError::PlaceholderInHost);
        }
        self.render(&|_| Some("x")).map(drop).ok_or(RequestTemplateError::InvalidRequest)
    }

    /// Iterates over all strings that may contain placeholders: header values, body fields and the URL.
    fn template_strings(&self) -> impl Iterator<Item = &String> {
        let fields = self.fields.iter().flat_map(|(name, value)| [name, value]);
        self.headers.iter().map(|(_, value)| value).chain(fields).chain([&self.url])
    }

    fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether the placeholder appears anywhere in the request.
    pub fn uses_placeholder(&self, placeholder: &str) -> bool {
        let written = format!("${{{placeholder}}}");
        self.template_strings().any(|text| text.contains(&written))
    }

    /// Builds the request, with the empty string for placeholders without a value.
    ///
    /// Returns `None` if a value is not allowed in its position, such as a line break in a header.
    pub fn render<'a>(&'a self, values: &dyn Fn(&str) -> Option<&'a str>) -> Option<Request<Vec<u8>>> {
        let value = |name: &str| match name {
            "token" => self.token.as_ref().map_or("", |token| token),
            "proto_name" => "MQTT",
            other => values(other).unwrap_or_default(),
        };
        let expand = |text: &str| expand_variables(text, |name| Some(value(name)));
        let mut url = expand_variables(&self.url, |name| Some(percent::encode(value(name))))?;
        if url.split('?').next()?.split('/').any(|part| matches!(part, "." | "..")) {
            return None;
        }
        let mut form = Vec::new();
        let mut object = Map::new();
        for (name, template) in &self.fields {
            let name = expand(name)?;
            let text = expand(template)?;
            form.push(format!("{}={}", percent::encode(&name), percent::encode(&text)));
            // `${acc}` is the only value that is sent as a number: EMQX sends all values as strings.
            let number = text.parse::<u8>().ok().filter(|_| template == "${acc}");
            object.insert(name, number.map_or(Value::String(text), Value::from));
        }
        let (method, body) = match self.method {
            HttpMethod::Get => {
                if !form.is_empty() {
                    url = format!("{url}{}{}", if url.contains('?') { '&' } else { '?' }, form.join("&"));
                }
                (Method::GET, String::new())
            }
            HttpMethod::Post if self.header(&CONTENT_TYPE)?.starts_with(FORM_CONTENT_TYPE) => {
                (Method::POST, form.join("&"))
            }
            HttpMethod::Post => (Method::POST, Value::Object(object).to_string()),
        };
        let mut request = Request::builder().method(method).uri(url);
        for (name, template) in &self.headers {
            request = request.header(name, expand(template)?);
        }
        request.body(body.into_bytes()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_template(url: &str, header: &str) -> Result<RequestTemplate, HttpAuthConfigError> {
        let headers = &[header.to_owned()];
        let body = &["name=${username}".to_owned()];
        RequestTemplate::new(RequestTemplateConfig {
            config_key: "url",
            url,
            method: HttpMethod::Get,
            headers,
            body,
            token: None,
            default_fields: &[],
            extra_placeholders: &[],
        })
    }

    #[test]
    fn client_values_cannot_escape_their_placeholder() {
        let template = parse_template("http://localhost/users/${username}?v=1", "x-user: ${username}")
            .expect("input should be valid");
        let url = |name: &'static str| template.render(&|_| Some(name)).map(|request| request.uri().to_string());
        assert_eq!(url("a/b&c=").as_deref(), Some("http://localhost/users/a%2Fb%26c%3D?v=1&name=a%2Fb%26c%3D"));
        assert_eq!([url(".."), url("a\r\nb")], [None, None]);
    }

    #[test]
    fn invalid_template_is_rejected() {
        for (url, header) in [
            ("${username}/", "a: b"),
            ("localhost/${user}", "a: b"),
            ("localhost", "a"),
            ("localhost", "a: ${username"),
        ] {
            assert!(parse_template(&format!("http://{url}"), header).is_err(), "{url} {header}");
        }
    }
}
