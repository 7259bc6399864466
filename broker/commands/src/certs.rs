//! `rollcall certs`: manages a private certificate authority, and issues certificates for nodes, listeners and clients.

mod authority;
mod directory;
mod error;
mod file;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use authority::{CertificateAuthority, parse_private_key};
use chrono::{DateTime, Utc};
use clap::{Args, Subcommand};
use directory::CertificateDir;
pub use error::{CertsArgumentError, CertsError};
pub use file::{CertificateFile, CertificateSubject, FileVisibility, KeyPurpose, write_atomically};
use rollcall_config::parse_duration;

use crate::terminal::TextTable;

/// `rollcall certs renew` renews certificates that expire within this time.
const RENEWAL_WINDOW: Duration = Duration::from_secs(30 * 24 * 3600);
const LISTENER_FILE_STEM: &str = "listener";

/// Arguments of `rollcall certs`.
#[derive(Debug, Args)]
pub struct CertsOptions {
    /// The directory for all certificates and keys. The authority is created together with the first certificate
    #[arg(long = "folder", visible_alias = "dir", value_name = "FOLDER", default_value = ".", global = true)]
    dir: PathBuf,
    /// How long new certificates are valid, such as 365d
    #[arg(long = "lasts", visible_alias = "validity", value_name = "DURATION", default_value = "365d", global = true, value_parser = parse_validity)]
    validity: Duration,
    #[command(subcommand)]
    command: CertsCommand,
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Issue a certificate for TLS between nodes (`cluster.tls`)
    Node {
        /// The host in the node's cluster.rpc_advertise, and any other names or addresses that it has
        #[arg(required = true, value_parser = parse_host)]
        hosts: Vec<String>,
        /// Add the other hosts to the existing certificate of the first one. Its key stays the same
        #[arg(long)]
        add: bool,
    },
    /// Issue a certificate for MQTT listeners and the HTTP interface
    Listener {
        /// The names and addresses that clients connect to
        #[arg(required = true, value_parser = parse_host)]
        hosts: Vec<String>,
        /// Add these hosts to the existing certificate. Its key stays the same, and so does its expiry date unless that has passed. Nodes load it automatically
        #[arg(long)]
        add: bool,
    },
    /// Issue a certificate that a client can authenticate with
    Client {
        /// The name of the client. In policies it is ${Certificate.Subject.CN}
        name: String,
    },
    /// Renew all certificates that expire within 30 days. Their keys stay the same, and nodes load them automatically
    Renew {
        /// Also renew certificates that are valid for longer
        #[arg(long)]
        all: bool,
    },
    /// List all certificates, and when they expire
    List,
}

/// Runs `rollcall certs`.
///
/// # Errors
/// Fails if a file cannot be read, written or parsed. The error names the file.
pub fn run(options: &CertsOptions) -> Result<(), CertsError> {
    let CertsOptions { dir, validity, command } = options;
    let issue = |file: String, subject: CertificateSubject| {
        let issued = CertificateDir::open_or_create(dir)?.issue(&file, &subject, *validity)?;
        println!("{} and {}, issued by {}", issued.cert.display(), issued.key.display(), dir.join("ca.pem").display());
        Ok(())
    };
    match command {
        CertsCommand::Node { hosts, add: true } => add_hosts(options, &node_file_stem(hosts), hosts),
        CertsCommand::Listener { hosts, add: true } => add_hosts(options, LISTENER_FILE_STEM, hosts),
        CertsCommand::Node { hosts, add: false } => issue(
            node_file_stem(hosts),
            CertificateSubject::for_hosts(hosts, &[KeyPurpose::Server, KeyPurpose::Client]),
        ),
        CertsCommand::Listener { hosts, add: false } => {
            issue(LISTENER_FILE_STEM.into(), CertificateSubject::for_hosts(hosts, &[KeyPurpose::Server]))
        }
        CertsCommand::Client { name } if !is_valid_client_name(name) => Err(CertsError::InvalidClientName),
        CertsCommand::Client { name } => issue(format!("client-{name}"), CertificateSubject::for_client(name)),
        CertsCommand::Renew { all } => renew(options, *all),
        CertsCommand::List => list(options),
    }
}

fn node_file_stem(hosts: &[String]) -> String {
    format!("node-{}", hosts[0])
}

fn add_hosts(options: &CertsOptions, file_stem: &str, hosts: &[String]) -> Result<(), CertsError> {
    let certificate = CertificateDir::open(&options.dir)?.add_hosts(file_stem, hosts, options.validity)?;
    println!("{} is now valid for {}", certificate.path.display(), certificate.subject.hosts.join(", "));
    Ok(())
}

fn renew(options: &CertsOptions, all: bool) -> Result<(), CertsError> {
    let renew_before = SystemTime::now() + RENEWAL_WINDOW;
    let mut due_count = 0;
    let mut failed_count = 0;
    // One file that cannot be renewed must not let the others expire.
    for path in file::pem_paths(&options.dir)? {
        let certificate = CertificateFile::read(&path);
        let is_expiring = certificate.as_ref().is_ok_and(|certificate| certificate.not_after < renew_before);
        if certificate.as_ref().is_ok_and(|certificate| certificate.is_ca || !(all || is_expiring)) {
            continue;
        }
        due_count += 1;
        match certificate
            .and_then(|certificate| CertificateDir::open(&options.dir)?.renew(&certificate, options.validity))
        {
            Ok(()) => println!("{} was renewed", path.display()),
            Err(error) => {
                eprintln!("{error}");
                // A folder may also hold certificates from elsewhere. Those need attention only when they expire.
                let is_foreign = matches!(error, CertsError::ForeignCertificate { .. });
                failed_count += usize::from(!is_foreign || is_expiring);
            }
        }
    }
    if due_count == 0 {
        println!("no certificate expires within 30 days");
    }
    if failed_count == 0 { Ok(()) } else { Err(CertsError::NotRenewed { count: failed_count }) }
}

fn list(options: &CertsOptions) -> Result<(), CertsError> {
    let mut table = TextTable::new(&["file", "name", "hosts", "ends"]);
    for path in file::pem_paths(&options.dir)? {
        let certificate = CertificateFile::read(&path)?;
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        table.push_row(vec![
            file,
            certificate.subject.name,
            certificate.subject.hosts.join(", "),
            DateTime::<Utc>::from(certificate.not_after).date_naive().to_string(),
        ]);
    }
    print!("{table}");
    Ok(())
}

/// Validates a command-line argument that is a DNS name or an IP address, as a certificate can contain it.
pub fn parse_host(text: &str) -> Result<String, CertsArgumentError> {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte));
    if is_name || text.parse::<IpAddr>().is_ok() { Ok(text.to_owned()) } else { Err(CertsArgumentError::InvalidHost) }
}

/// Returns whether `name` is safe to use in the file name of a client certificate.
fn is_valid_client_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    (1..=64).contains(&name.len()) && name.bytes().all(is_plain)
}

fn parse_validity(text: &str) -> Result<Duration, CertsArgumentError> {
    parse_duration(text).filter(|validity| !validity.is_zero()).ok_or(CertsArgumentError::InvalidValidity)
}
