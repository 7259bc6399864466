//! `rollcall certs`: a certificate authority of your own, and certificates for nodes, listeners and clients.

mod authority;
mod error;
mod file;
mod folder;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::time::SystemTime;

pub use authority::{Authority, key_of};
use chrono::{DateTime, Utc};
use clap::{Args, Subcommand};
pub use error::Error;
pub use file::{Certificate, Readers, Subject, Use, write};
use folder::Folder;
use rollcall_config::parse_duration;
use rollcall_terminal::Table;

/// Certificates that expire sooner are renewed.
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Debug, Args)]
pub struct Options {
    /// The folder for all certificates and keys. The authority is created together with the first certificate
    #[arg(long, value_name = "FOLDER", default_value = ".", global = true)]
    folder: PathBuf,
    /// How long new certificates are valid, such as 365d
    #[arg(long, value_name = "DURATION", default_value = "365d", global = true, value_parser = validity)]
    lasts: Duration,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Issue a certificate for a node, which the nodes use among themselves (`cluster.tls`)
    Node {
        /// The host in the node's cluster.rpc_advertise, and any other names or addresses that it has
        #[arg(required = true, value_parser = host)]
        hosts: Vec<String>,
    },
    /// Issue a certificate for MQTT listeners and the HTTP interface
    Listener {
        /// The names and addresses that clients connect to
        #[arg(required = true, value_parser = host)]
        hosts: Vec<String>,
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
/// [`Error`], which names the file.
pub fn run(options: &Options) -> Result<(), Error> {
    let Options { folder, lasts, command } = options;
    let issue = |file: String, subject: Subject| {
        let issued = Folder::open_or_make(folder)?.issue(&file, &subject, *lasts)?;
        println!(
            "{} and {}, issued by {}",
            issued.cert.display(),
            issued.key.display(),
            folder.join("ca.pem").display()
        );
        Ok(())
    };
    match command {
        Command::Node { hosts } => {
            issue(format!("node-{}", hosts[0]), Subject::of_hosts(hosts, &[Use::Server, Use::Client]))
        }
        Command::Listener { hosts } => issue("listener".into(), Subject::of_hosts(hosts, &[Use::Server])),
        Command::Client { name } if !is_file_name(name) => Err(Error::Name),
        Command::Client { name } => issue(format!("client-{name}"), Subject::of_client(name)),
        Command::Renew { all } => renew(options, *all),
        Command::List => list(options),
    }
}

fn renew(options: &Options, all: bool) -> Result<(), Error> {
    let soon = SystemTime::now() + SOON;
    let due: Vec<Certificate> = file::all(&options.folder)?
        .into_iter()
        .filter(|certificate| !certificate.is_authority && (all || certificate.ends < soon))
        .collect();
    if due.is_empty() {
        println!("no certificate expires within 30 days");
        return Ok(());
    }
    let folder = Folder::open(&options.folder)?;
    for certificate in due {
        folder.renew(&certificate, options.lasts)?;
        println!("{} was renewed", certificate.path.display());
    }
    Ok(())
}

fn list(options: &Options) -> Result<(), Error> {
    let mut table = Table::new(&["file", "name", "hosts", "ends"]);
    for certificate in file::all(&options.folder)? {
        let file = certificate.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        table.row(vec![
            file,
            certificate.subject.name,
            certificate.subject.hosts.join(", "),
            DateTime::<Utc>::from(certificate.ends).date_naive().to_string(),
        ]);
    }
    print!("{table}");
    Ok(())
}

/// Accepts names and addresses that a certificate can contain.
pub fn host(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte));
    if is_name || text.parse::<IpAddr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err("a host without a port, such as mqtt.example.com or 192.0.2.1")
    }
}

fn is_file_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    (1..=64).contains(&name.len()) && name.bytes().all(is_plain)
}

fn validity(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).filter(|lasts| !lasts.is_zero()).ok_or("a whole number and a unit: s, m, h or d")
}
