//! Translates the TLS settings of Mosquitto's listeners and bridges.

use super::conf::{ConfLine, ConfLines, list_files};
use crate::import::error::ImportError;
use crate::import::pem::PemText;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::source::{self, PathResolver};

/// The directories in which Linux distributions keep the system's CA certificates.
const SYSTEM_CA_DIRS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// Translates a listener's TLS settings into `listeners.NAME.tls`.
pub fn translate_listener(
    name: &str,
    first: &ConfLine,
    lines: &mut ConfLines,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let key = |leaf: &str| format!("listeners.{name}.tls.{leaf}");
    let mut take_file = |mosquitto_key, leaf, extension| {
        let line = lines.take(mosquitto_key).ok_or_else(|| first.error_expecting("both certfile and keyfile"))?;
        let pem = PemText::read(&root.resolve(&line.value))?;
        plan.set_pem(&line, &key(leaf), &format!("{name}.{extension}"), &pem);
        Ok::<_, ImportError>(pem)
    };
    let certificate = take_file("certfile", "cert", "crt")?;
    take_file("keyfile", "key", "key")?;

    let authority_lines: Vec<_> = ["cafile", "capath"].into_iter().filter_map(|key| lines.take(key)).collect();
    let authorities = read_authorities(&authority_lines, root);
    let file_name = format!("{name}-authorities.crt");
    // OpenSSL completes the chain from the authorities if `certfile` has none.
    let has_chain = certificate.certificate_count() > 1;
    if let Ok(Some(authorities)) = &authorities
        && !has_chain
    {
        authority_lines.iter().for_each(|line| plan.set_pem(line, &key("chain"), &file_name, authorities));
    }
    let Some(required) = lines.take_if_on("require_certificate")? else {
        if has_chain {
            authority_lines.iter().for_each(|line| plan.note(Unchanged, line, "not needed: certfile has the chain"));
        } else if !matches!(authorities, Ok(Some(_))) {
            let result = "no certificates can be read there, so only the one in certfile is sent to clients";
            authority_lines.iter().for_each(|line| plan.note(Skipped, line, result));
        }
        return Ok(());
    };
    plan.set(&required, &key("client_auth"), "required");
    let authorities = authorities?.ok_or_else(|| required.error_expecting("a cafile or a capath with certificates"))?;
    for line in &authority_lines {
        plan.set_pem(line, &key("client_ca"), &file_name, &authorities);
    }
    plan.report_expired_authorities(&required, &authorities);
    plan.accept_legacy_certificates(&required, &format!("listeners.{name}.tls"));
    if let Some(line) = lines.take("crlfile") {
        plan.set_pem(&line, &key("crl"), &format!("{name}.crl"), &PemText::read(&root.resolve(&line.value))?);
        plan.note(
            MorePermissive,
            line,
            "if an authority's list is missing or outdated, its other certificates still work",
        );
    }
    // `use_identity_as_username` wins if both are on.
    let subject = lines.take_if_on("use_subject_as_username")?;
    match (lines.take_if_on("use_identity_as_username")?, subject) {
        (Some(identity), subject) => {
            subject.into_iter().chain([identity]).for_each(|line| plan.set(line, &key("username_from"), "common_name"));
        }
        (None, Some(subject)) => plan.set(subject, &key("username_from"), "subject"),
        (None, None) => plan.set(&required, &key("client_cert_authenticates"), false),
    }
    Ok(())
}

/// Translates a bridge's TLS settings into `bridges.NAME.tls`, and returns whether it uses TLS.
pub fn translate_bridge(
    name: &str,
    lines: &mut ConfLines,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<bool, ImportError> {
    let key = |leaf: &str| format!("bridges.{name}.tls.{leaf}");
    let given = ["bridge_cafile", "bridge_capath"].into_iter().filter_map(|key| lines.take(key));
    let (mut system, own): (Vec<_>, Vec<_>) =
        given.partition(|line| SYSTEM_CA_DIRS.contains(&line.value.trim_end_matches('/')));
    system.extend(lines.take_if_on("bridge_tls_use_os_certs")?);
    let Some(first) = own.first().or(system.first()) else { return Ok(false) };
    plan.accept_legacy_certificates(first, &format!("bridges.{name}.tls"));
    if own.is_empty() {
        system
            .iter()
            .for_each(|line| plan.note(Unchanged, line, "without tls.ca, the system's authorities are trusted"));
    } else {
        let authorities = read_authorities(&own, root)?.ok_or_else(|| first.error_expecting("certificates"))?;
        own.iter().for_each(|line| plan.set_pem(line, &key("ca"), &format!("bridge-{name}-ca.pem"), &authorities));
        plan.report_expired_authorities(first, &authorities);
        system.iter().for_each(|line| plan.note(Different, line, "only the authorities in tls.ca are trusted"));
    }
    for part in ["cert", "key"] {
        if let Some(line) = lines.take(&format!("bridge_{part}file")) {
            let pem = PemText::read(&root.resolve(&line.value))?;
            plan.set_pem(line, &key(part), &format!("bridge-{name}-{part}.pem"), &pem);
        }
    }
    if let Some(line) = lines.take_if_on("bridge_insecure")? {
        plan.set(line, &key("verify_hostname"), false);
    }
    if let Some(line) = lines.take("bridge_alpn") {
        plan.set(&line, &key("alpn"), line.first_word());
    }
    Ok(true)
}

/// Reads the certificates of a `cafile`, a `capath`, or both. Returns `None` if there are none.
fn read_authorities(lines: &[ConfLine], root: &PathResolver) -> Result<Option<PemText>, ImportError> {
    let pem = match lines {
        [only] if only.key.ends_with("cafile") => PemText::read(&root.resolve(&only.value))?,
        _ => {
            let mut text = String::new();
            for line in lines {
                let path = root.resolve(&line.value);
                // OpenSSL only trusts the files in a directory that `openssl rehash` has named.
                let files =
                    if line.key.ends_with("capath") { list_files(&path, &["0", "1", "2", "3"])? } else { vec![path] };
                for file in files {
                    text += &source::read(&file)?;
                }
            }
            PemText::inline(&text)
        }
    };
    Ok((pem.certificate_count() > 0).then_some(pem))
}
