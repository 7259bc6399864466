//! Translates EMQX's HTTP authenticator and HTTP authorization source into `access.http`.

use rollcall_access::AuthenticationBackends;
use rollcall_config::access::HttpFormat;
use rollcall_config::{ConfigSources, EffectiveConfig};

use super::section::{HoconSection, ValueFormat};
use super::skip::SkipReason;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, Unchanged};

const TOKEN_KEY: &str = "access.http.token";

/// Translates the settings of one HTTP server, or returns the reason for skipping it. `prefix` is prepended to our
/// keys: empty for authentication, and `acl_` for authorization.
pub fn translate(server: &mut HoconSection, prefix: &str, plan: &mut ImportPlan) -> Result<(), SkipReason> {
    let key = |leaf: &str| format!("access.http.{prefix}{leaf}");
    let mut pairs = |key: &str| {
        let fields = server.take_section(key).into_children().into_iter();
        let pairs = fields.map(|(name, value)| Some((name, value.as_text()?.to_owned())));
        pairs.collect::<Option<Vec<_>>>().ok_or(SkipReason::NestedRequestField)
    };
    let mut headers = pairs("headers")?;
    let body = pairs("body")?;
    let url = server.take_text("url").ok_or(SkipReason::MissingUrl)?;
    validate_templates(prefix, &url, &headers, &body)?;
    if !plan.set_with_difference(server.path("url"), &key("url"), &*url, "") {
        return Err(SkipReason::InvalidUrl);
    }
    if headers.iter().chain(&body).map(|(_, value)| value).chain([&url]).any(|text| text.contains("${cert_subject}")) {
        plan.note(
            Different,
            &server,
            "${cert_subject} is written as openssl -nameopt RFC2253 writes it: compare the two",
        );
    }
    if prefix.is_empty() {
        // EMQX does not cache: it sends a request for every connect.
        plan.set_unreported("access.http.cache_ttl", "0s");
    }
    plan.set_unreported("access.http.format", "emqx");
    // Move credentials into `access.http.token`, which, unlike the headers, is never displayed.
    for (_, value) in
        headers.iter_mut().filter(|(name, value)| name.eq_ignore_ascii_case("authorization") && !value.contains("${"))
    {
        let (scheme, secret) = value.split_at(value.rfind(' ').map_or(0, |blank| blank + 1));
        if plan.settings.get(TOKEN_KEY).is_none_or(|token| token.as_str() == Some(secret)) {
            plan.set_unreported(TOKEN_KEY, secret);
            *value = format!("{scheme}${{token}}");
        }
    }
    for (leaf, pairs, separator) in [("headers", headers, ": "), ("body", body, "=")] {
        if !pairs.is_empty() {
            plan.set_unreported(&key(leaf), to_lines(&pairs, separator));
            plan.note(Unchanged, server.path(leaf), key(leaf));
        }
    }
    server.translate_setting("method", &key("method"), ValueFormat::Text, "", plan);
    server.translate_setting("request_timeout", "access.http.timeout", ValueFormat::Duration, "for all requests", plan);
    Ok(())
}

fn to_lines(pairs: &[(String, String)], separator: &str) -> Vec<String> {
    pairs.iter().map(|(name, value)| format!("{name}{separator}{value}")).collect()
}

/// Validates the request templates with the code that a node runs at startup.
fn validate_templates(
    prefix: &str,
    url: &str,
    headers: &[(String, String)],
    body: &[(String, String)],
) -> Result<(), SkipReason> {
    let mut config = EffectiveConfig::load(&ConfigSources::default())?.config.access.http;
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
    Ok(AuthenticationBackends::check_http(&config)?)
}
