//! A server that EMQX asks who a client is, or what it may do.

use rollcall_access::Authenticators;
use rollcall_config::access::HttpFormat;
use rollcall_config::{Effective, Sources};

use super::Reason;
use super::section::{Section, Unit};
use crate::plan::Plan;
use crate::report::Verdict::{Differs, Same};

const TOKEN: &str = "access.http.token";

/// `prefix` begins our keys: empty for authentication, `acl_` for authorization.
pub fn translate(server: &mut Section, prefix: &str, plan: &mut Plan) -> Result<(), Reason> {
    let key = |leaf: &str| format!("access.http.{prefix}{leaf}");
    let mut pairs = |key: &str| {
        let fields = server.section(key).children().into_iter();
        let pairs = fields.map(|(name, value)| Some((name, value.as_text()?.to_owned())));
        pairs.collect::<Option<Vec<_>>>().ok_or("the fields of a request cannot contain objects or lists")
    };
    let mut headers = pairs("headers")?;
    let body = pairs("body")?;
    let url = server.text("url").ok_or("it has no url")?;
    check(prefix, &url, &headers, &body)?;
    if !plan.set_but(server.path("url"), &key("url"), &*url, "") {
        return Err("its url cannot be used".into());
    }
    if headers.iter().chain(&body).map(|(_, value)| value).chain([&url]).any(|text| text.contains("${cert_subject}")) {
        plan.note(
            Differs,
            &server,
            "${cert_subject} is written as openssl -nameopt RFC2253 writes it: compare the two",
        );
    }
    if prefix.is_empty() {
        // EMQX asks the server at every connect.
        plan.put("access.http.cache", "0s");
    }
    plan.put("access.http.format", "emqx");
    // Unlike headers, the token is never shown.
    for (_, value) in
        headers.iter_mut().filter(|(name, value)| name.eq_ignore_ascii_case("authorization") && !value.contains("${"))
    {
        let (scheme, secret) = value.split_at(value.rfind(' ').map_or(0, |blank| blank + 1));
        if plan.settings.get(TOKEN).is_none_or(|token| token.as_str() == Some(secret)) {
            plan.put(TOKEN, secret);
            *value = format!("{scheme}${{token}}");
        }
    }
    for (leaf, pairs, between) in [("headers", headers, ": "), ("body", body, "=")] {
        if !pairs.is_empty() {
            plan.put(&key(leaf), to_lines(&pairs, between));
            plan.note(Same, server.path(leaf), key(leaf));
        }
    }
    server.carry("method", &key("method"), Unit::Text, "", plan);
    server.carry("request_timeout", "access.http.timeout", Unit::Duration, "for all requests", plan);
    Ok(())
}

fn to_lines(pairs: &[(String, String)], between: &str) -> Vec<String> {
    pairs.iter().map(|(name, value)| format!("{name}{between}{value}")).collect()
}

/// Checks the request's template with the code that a node runs when it starts.
fn check(prefix: &str, url: &str, headers: &[(String, String)], body: &[(String, String)]) -> Result<(), Reason> {
    let mut config = Effective::load(&Sources::default()).map_err(|problems| problems.to_string())?.config.access.http;
    config.format = HttpFormat::Emqx;
    if prefix.is_empty() {
        config.url = Some(url.into());
        config.headers = to_lines(headers, ": ");
        config.body = to_lines(body, "=");
    } else {
        config.acl_url = Some(url.into());
        config.acl_headers = to_lines(headers, ": ");
        config.acl_body = to_lines(body, "=");
    }
    Authenticators::check_http(&config).map_err(|error| error.to_string().into())
}
