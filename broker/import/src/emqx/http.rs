//! A server that EMQX asks who a client is, or what it may do.

use super::section::{Section, Unit};
use crate::plan::Plan;
use crate::report::Verdict::Same;

const TOKEN: &str = "access.http.token";

/// `prefix` begins our keys: empty for authentication, `acl_` for authorization.
pub fn translate(server: &mut Section, prefix: &str, plan: &mut Plan) -> Result<(), &'static str> {
    let key = |leaf: &str| format!("access.http.{prefix}{leaf}");
    let mut pairs = |key: &str| {
        let fields = server.section(key).children().into_iter();
        let pairs = fields.map(|(name, value)| Some((name, value.as_text()?.to_owned())));
        pairs.collect::<Option<Vec<_>>>().ok_or("the fields of a request cannot contain objects or lists")
    };
    let (mut headers, body) = (pairs("headers")?, pairs("body")?);
    if !plan.set_but(server.path("url"), &key("url"), server.text("url").ok_or("it has no url")?, "") {
        return Err("its url cannot be used");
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
            plan.put(
                &key(leaf),
                pairs.iter().map(|(name, value)| format!("{name}{between}{value}")).collect::<Vec<_>>(),
            );
            plan.note(Same, server.path(leaf), key(leaf));
        }
    }
    server.carry("method", &key("method"), Unit::Text, "", plan);
    server.carry("request_timeout", "access.http.timeout", Unit::Duration, "for all requests", plan);
    Ok(())
}
