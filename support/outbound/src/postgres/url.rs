//! Parses a `postgres://` URL with libpq's parameters. Each of them either takes effect or is refused by name.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;

/// Parameters that the library lacks, with the values that ask for what it does anyway.
const IMPLIED_PARAMETERS: [(&str, &[&str]); 6] = [
    ("gssencmode", &["disable", "prefer"]),
    ("sslcompression", &["0"]),
    ("sslsni", &["1"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("client_encoding", &["UTF8", "UTF-8", "auto"]),
];

/// Why a URL is invalid. No message quotes a value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PostgresUrlError {
    #[error("write it as postgres://USER@HOST:PORT/DATABASE, with %40 for any other @")]
    Malformed,
    #[error("the parameter {0} is not supported, or not with this value")]
    UnsupportedParameter(String),
}

/// The settings in a URL.
pub struct PostgresUrl {
    /// Its `require` stands for all modes that need TLS. It verifies the certificate and the host name.
    pub config: Config,
    /// `sslrootcert`, unless that is `system`.
    pub ca_file: Option<PathBuf>,
    /// `sslmode=verify-ca`. It must apply only with a private CA, because anyone gets a certificate from a public one.
    pub skips_host_check: bool,
}

impl PostgresUrl {
    /// # Errors
    /// Fails if the URL or one of its parameters is invalid.
    pub fn parse(url: &str) -> Result<Self, PostgresUrlError> {
        // As for the library, the credentials end at the first `@`, and may contain a `?`.
        let host_start = url.find('@').unwrap_or(0);
        let (base, query) = url.split_at(url[host_start..].find('?').map_or(url.len(), |offset| host_start + offset));
        let mut supported = Vec::new();
        let mut ca_file = None;
        let mut skips_host_check = false;
        let mut trusts_system = false;
        for parameter in query.trim_start_matches('?').split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            match (name, &*percent_decode_str(value).decode_utf8_lossy()) {
                ("sslmode", "verify-full" | "verify-ca" | "require") | ("ssl", "true") => {
                    skips_host_check = value == "verify-ca";
                    supported.push("sslmode=require".to_owned());
                }
                ("sslmode", "allow") => supported.push("sslmode=prefer".to_owned()),
                ("keepalives_count", count) if count.parse::<u32>().is_ok() => {
                    supported.push(format!("keepalives_retries={count}"))
                }
                ("sslrootcert", "system") => trusts_system = true,
                ("sslrootcert", path) => ca_file = Some(path.into()),
                (_, value) if is_implied(name, value) => {}
                _ if format!("postgres://user@host?{parameter}").parse::<Config>().is_ok() => {
                    supported.push(parameter.to_owned())
                }
                // What looks like a name may be a part of the password.
                _ if query.contains('@') => return Err(PostgresUrlError::Malformed),
                _ => return Err(PostgresUrlError::UnsupportedParameter(name.to_owned())),
            }
        }
        supported.extend(trusts_system.then(|| "sslmode=require".to_owned()));
        // The rest of such a password would be taken for the host or the database, which errors quote.
        if base.matches('@').count() > 1 {
            return Err(PostgresUrlError::Malformed);
        }
        let url = if supported.is_empty() { base.to_owned() } else { format!("{base}?{}", supported.join("&")) };
        let config = url.parse().map_err(|_| PostgresUrlError::Malformed)?;
        Ok(PostgresUrl { config, ca_file, skips_host_check })
    }
}

fn is_implied(name: &str, value: &str) -> bool {
    let implied = IMPLIED_PARAMETERS.iter().find(|(known, _)| *known == name);
    implied.is_some_and(|(_, values)| values.iter().any(|known| known.eq_ignore_ascii_case(value)))
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::SslMode;

    use super::*;

    #[test]
    fn parameters_of_libpq_are_translated_but_not_inside_the_password() {
        let url =
            "postgres://ann:a/b?sslmode=allow@db/fleet?sslmode=verify-ca&sslrootcert=%2Fca.pem&gssencmode=disable";
        let PostgresUrl { config, ca_file, skips_host_check } = PostgresUrl::parse(url).unwrap();
        assert_eq!(config.get_password(), Some(&b"a/b?sslmode=allow"[..]));
        assert_eq!(
            (config.get_ssl_mode(), ca_file, skips_host_check),
            (SslMode::Require, Some("/ca.pem".into()), true)
        );
    }

    #[test]
    fn system_roots_require_tls_whatever_the_mode() {
        let url = PostgresUrl::parse("postgres://db?sslrootcert=system&sslmode=prefer&keepalives_count=3").unwrap();
        assert_eq!((url.config.get_ssl_mode(), url.config.get_keepalives_retries()), (SslMode::Require, Some(3)));
    }

    #[test]
    fn other_parameters_are_refused_by_name() {
        for (name, value) in [("gssencmode", "require"), ("sslcrl", "a"), ("sslmode", "on"), ("require_auth", "md5")] {
            let error = PostgresUrl::parse(&format!("postgres://ann@db?connect_timeout=1&{name}={value}")).err();
            assert_eq!(error, Some(PostgresUrlError::UnsupportedParameter(name.to_owned())));
        }
        assert_eq!(PostgresUrl::parse("postgres://ann:a@b?hush@db").err(), Some(PostgresUrlError::Malformed));
    }
}
