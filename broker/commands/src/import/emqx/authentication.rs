//! Translates EMQX's authenticator chain, and the users of its built-in database.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_access::hash::EmqxHashAlgorithm;

use super::export::EmqxExport;
use super::section::{HoconSection, ValueFormat};
use super::skip::SkipReason;
use super::{database, http};
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::source::PathResolver;

/// Translates the `authentication` chain and the user table, and decides whether anonymous clients may connect.
pub fn translate(
    config: &mut HoconSection,
    export: &mut EmqxExport,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let chain = config.take_section("authentication");
    let chain = if chain.peek("mechanism").is_some() { vec![(String::new(), chain)] } else { chain.into_children() };
    let has_no_authenticator = chain.is_empty();
    let mut allows_anonymous = true;
    let mut methods = Vec::new();
    let mut hashing = None;
    // Skipped authenticators, whose denials a later authenticator could now override.
    let mut skipped = Vec::new();
    for (_, mut entry) in chain {
        let kind = ["mechanism", "backend"].map(|key| entry.take_text(key).unwrap_or_default()).join(" ");
        let subject = format!("{entry} ({})", kind.trim());
        if entry.take_equals("enable", "false") {
            plan.note(Skipped, subject, "it is switched off");
            continue;
        }
        allows_anonymous = false;
        match translate_authenticator(kind.trim(), &mut entry, &methods, &mut hashing, root, plan)? {
            Ok(method) => {
                plan.note(Unchanged, &subject, format!("{method} in listeners.*.authentication"));
                for earlier in skipped.drain(..) {
                    plan.note(
                        MorePermissive,
                        earlier,
                        format!("clients that it has refused are now judged by {subject}"),
                    );
                }
                methods.push(method);
                entry.report_remaining(plan);
            }
            Err(_) if kind.trim() == "cinfo" && entry.contains_value("deny") => {
                plan.note(
                    MorePermissive,
                    subject,
                    "its checks are not made, so clients that they deny may get in: add block rules",
                );
            }
            Err(reason) => {
                plan.note(Skipped, &subject, reason);
                skipped.push(subject);
            }
        }
    }
    if !methods.is_empty() {
        plan.set_unreported("listeners.*.authentication", methods);
    }
    // If there are users but no authenticator, it is probably configured in emqx.conf.
    if translate_users(export, hashing.as_ref(), plan)? > 0 && has_no_authenticator {
        plan.set_with_difference(
            "no authentication",
            "access.anonymous",
            false,
            "there are users, so add emqx.conf with --with",
        );
    } else {
        plan.set("authentication", "access.anonymous", allows_anonymous);
        if allows_anonymous {
            plan.set("a username without a password", "listeners.*.unknown_username", "trust");
        }
    }
    Ok(())
}

/// Translates one authenticator, and returns its authentication method, or the reason for skipping it. `methods` are
/// those of the earlier authenticators.
fn translate_authenticator(
    kind: &str,
    entry: &mut HoconSection,
    methods: &[&str],
    hashing: &mut Option<EmqxHashAlgorithm>,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Result<&'static str, SkipReason>, ImportError> {
    let method = match kind {
        "password_based built_in_database" => "password",
        "password_based http" => "http",
        "jwt" => "jwt",
        "password_based postgresql" | "password_based mysql" | "password_based redis" => "database",
        "password_based mongodb" | "password_based ldap" => return Ok(Err(SkipReason::UnsupportedDatabase)),
        _ => return Ok(Err(SkipReason::UnsupportedAuthenticator)),
    };
    let translated = match method {
        _ if methods.contains(&method) => Err(SkipReason::DuplicateAuthenticator),
        _ if entry.take_text("precondition").is_some() => Err(SkipReason::Precondition),
        _ if entry.take_equals("user_id_type", "clientid") => Err(SkipReason::ClientIdAsUserId),
        "password" => {
            *hashing = Some(take_hash_algorithm(entry, plan));
            Ok(())
        }
        "database" => {
            let backend = kind.trim_start_matches("password_based ");
            database::translate_authenticator(backend, entry, plan).map_err(SkipReason::from)
        }
        "http" => http::translate(entry, "", plan),
        _ => {
            let key = entry.take_pem("public_key", root)?.map(|pem| pem.text);
            translate_jwt(entry, key, plan)
        }
    };
    Ok(translated.map(|()| method))
}

/// Adds the built-in database's users to the plan. Returns how many were skipped because their authenticator was not
/// imported.
fn translate_users(
    export: &mut EmqxExport,
    hashing: Option<&EmqxHashAlgorithm>,
    plan: &mut ImportPlan,
) -> Result<usize, ImportError> {
    const USERS_TABLE: &str = "emqx_authn_mnesia";
    let mut skipped_count = 0;
    export.for_each_record(USERS_TABLE, |fields| {
        let [id, hash, salt, superuser, ..] = fields else { return None };
        match (id.as_tagged_pair()?, hashing) {
            (("mqtt:global", name), Some(hashing)) => {
                let name = name.text()?;
                match hashing.encode(name, hash.bytes()?, salt.bytes()?) {
                    Some(hash) => plan.add_user(name, &hash, superuser.atom() == "true"),
                    None => plan.skip_user(name, "its hash cannot be read"),
                }
            }
            _ => skipped_count += 1,
        }
        Some(())
    })?;
    plan.note(Unchanged, USERS_TABLE, format!("users: {}", plan.users.len()));
    if skipped_count > 0 {
        plan.note(Skipped, USERS_TABLE, format!("users whose authenticator is not taken over: {skipped_count}"));
    }
    Ok(skipped_count)
}

/// Reads how the built-in database hashes passwords. The user records do not store it.
fn take_hash_algorithm(authenticator: &mut HoconSection, plan: &mut ImportPlan) -> EmqxHashAlgorithm {
    let mut algorithm = authenticator.take_section("password_hash_algorithm");
    let fields = [("name", "sha256"), ("salt_position", "prefix"), ("mac_fun", ""), ("iterations", "")];
    let fields = fields.map(|(key, default)| algorithm.take_text(key).unwrap_or(default.into()));
    let [name, salt_position, mac, iterations] = fields.map(|text| if text == "sha" { "sha1".into() } else { text });
    if name == "plain" {
        plan.set_with_difference(
            algorithm,
            "access.rehash_passwords",
            true,
            "passwords are stored as salted SHA-512 until their first use",
        );
    } else {
        plan.note(Unchanged, algorithm, "the hashes stay valid; new passwords get argon2id");
    }
    EmqxHashAlgorithm { name, salt_position, mac, iterations }
}

/// Translates a JWT authenticator into `access.jwt`, or returns the reason for skipping it.
fn translate_jwt(jwt: &mut HoconSection, public_key: Option<String>, plan: &mut ImportPlan) -> Result<(), SkipReason> {
    let mut claims = Vec::new();
    for (name, claim) in jwt.take_section("verify_claims").into_children() {
        let name = claim.peek("name").unwrap_or(&name);
        let value = claim.as_text().or(claim.peek("value"));
        let (key, value) = match (name, value) {
            (_, Some("${username}")) => ("username_claim", name),
            (_, Some("${clientid}")) => ("client_id_claim", name),
            ("iss", Some(value)) if !value.contains("${") => ("issuer", value),
            ("aud", Some(value)) if !value.contains("${") => ("audience", value),
            _ => return Err(SkipReason::UnsupportedClaim),
        };
        claims.push((claim.to_string(), format!("access.jwt.{key}"), value.to_owned()));
    }
    let is_usable = if jwt.take_equals("use_jwks", "true") {
        jwt.take_text("endpoint")
            .is_some_and(|url| plan.set_with_difference(jwt.path("endpoint"), "access.jwt.jwks", url, ""))
    } else if jwt.take_equals("algorithm", "public-key") {
        public_key.map(|key| plan.add_file(jwt.path("public_key"), "access.jwt.public_key", "jwt.pem", key)).is_some()
    } else {
        let decoded = |secret| String::from_utf8(BASE64_STANDARD.decode(secret).ok()?).ok();
        let secret = jwt.take_text("secret");
        let secret = if jwt.take_equals("secret_base64_encoded", "true") { secret.and_then(decoded) } else { secret };
        secret.is_some_and(|secret| plan.set_with_difference(jwt.path("secret"), "access.jwt.secret", secret, ""))
    };
    if !is_usable {
        return Err(SkipReason::UnusableJwtKey);
    }
    claims.into_iter().for_each(|(subject, key, value)| plan.set(subject, &key, value));
    jwt.translate_setting("from", "access.jwt.from", ValueFormat::Text, "", plan);
    plan.note(Different, &jwt, "the username comes from the claim access.jwt.username_claim, not from the CONNECT");
    plan.note(
        MorePermissive,
        jwt.take_section("acl_claim_name"),
        "EMQX's rules in a token are not read: policies decide",
    );
    Ok(())
}
