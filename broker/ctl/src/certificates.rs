//! Device certificates, and the authorities that issue them.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};
use serde_json::json;

use super::error::Error;
use super::input::read_pem;
use super::node::{Node, encoded};

#[derive(Debug, Subcommand)]
pub(super) enum Certs {
    /// List all device certificates by serial number
    List,
    /// Show a certificate
    Show { sn: String },
    /// Register a certificate before its device first connects
    Add {
        /// The certificate, as a PEM or DER file
        file: PathBuf,
        /// The serial number of the authority that issued the certificate
        #[arg(long)]
        ca: String,
        /// The only client id that may use the certificate
        #[arg(long)]
        client_id: Option<String>,
    },
    /// Let the device connect
    Activate { sn: String },
    /// Disconnect the device, and refuse it until the certificate is activated again
    Deactivate { sn: String },
    /// Disconnect the device, and refuse it for good
    Revoke { sn: String },
    /// Remove a certificate. If its device connects again, the certificate counts as new
    Remove { sn: String },
}

#[derive(Debug, Subcommand)]
pub(super) enum Authorities {
    /// List all authorities by serial number
    List,
    /// Show an authority
    Show { sn: String },
    /// Print the registration code, which the proof for `add` needs
    Code,
    /// Register an authority
    Add {
        /// The certificate of the authority, as a PEM or DER file
        file: PathBuf,
        /// A certificate that the authority issued with the registration code as its common name. It proves that you have
        /// the authority's key
        #[arg(long)]
        proof: PathBuf,
        /// What to do with devices whose certificates are new
        #[arg(long, value_enum, default_value_t = Newcomer::Pending)]
        newcomers: Newcomer,
    },
    /// Import the list of certificates that the authority has revoked. It replaces the previous list
    Crl { sn: String, file: PathBuf },
    /// Accept certificates from the authority again
    Activate { sn: String },
    /// Accept no certificates from the authority, and disconnect its devices
    Deactivate { sn: String },
    /// Remove an authority, and disconnect its devices
    Remove { sn: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Newcomer {
    /// Refuse them until `certs activate`
    Pending,
    /// Let them connect
    Active,
}

const CERTIFICATE: &str = "CERTIFICATE";
const DEVICES: &str = "device-certificates";
const AUTHORITIES: &str = "ca-certificates";

impl Node<'_> {
    pub(super) fn certs(&self, command: &Certs) -> Result<(), Error> {
        match command {
            Certs::List => {
                self.pages(DEVICES, "", &["sn", "common_name", "status", "client_id", "ca_sn", "source", "expires_at"])
            }
            Certs::Show { sn } => self.show_entry(DEVICES, sn),
            Certs::Add { file, ca, client_id } => self.add(
                DEVICES,
                &json!({ "certificate": read_pem(file, CERTIFICATE)?, "ca_sn": ca, "client_id": client_id }),
            ),
            Certs::Activate { sn } => self.act(DEVICES, sn, "activate", "is active"),
            Certs::Deactivate { sn } => self.act(DEVICES, sn, "deactivate", "is inactive"),
            Certs::Revoke { sn } => self.act(DEVICES, sn, "revoke", "is revoked"),
            Certs::Remove { sn } => self.remove_entry(DEVICES, sn),
        }
    }

    pub(super) fn authorities(&self, command: &Authorities) -> Result<(), Error> {
        match command {
            Authorities::List => {
                self.pages(AUTHORITIES, "", &["sn", "common_name", "status", "automatic_activation", "expires_at"])
            }
            Authorities::Show { sn } => self.show_entry(AUTHORITIES, sn),
            Authorities::Code => {
                let code = self.ask("POST", &format!("{AUTHORITIES}/registration-code"))?;
                self.print(&code, |code| println!("{}", code["code"].as_str().unwrap_or_default()));
                Ok(())
            }
            Authorities::Add { file, proof, newcomers } => {
                let certificate = read_pem(file, CERTIFICATE)?;
                let verification_certificate = read_pem(proof, CERTIFICATE)?;
                let automatic_activation = *newcomers == Newcomer::Active;
                let authority = json!({
                    "certificate": certificate,
                    "verification_certificate": verification_certificate,
                    "automatic_activation": automatic_activation,
                });
                self.add(AUTHORITIES, &authority)
            }
            Authorities::Crl { sn, file } => {
                self.send_json(
                    "PUT",
                    &format!("{AUTHORITIES}/{}/crl", encoded(sn)),
                    &json!({ "crl": read_pem(file, "X509 CRL")? }),
                )?;
                self.tell(sn, "has a new revocation list");
                Ok(())
            }
            Authorities::Activate { sn } => self.act(AUTHORITIES, sn, "activate", "is active"),
            Authorities::Deactivate { sn } => self.act(AUTHORITIES, sn, "deactivate", "is inactive"),
            Authorities::Remove { sn } => self.remove_entry(AUTHORITIES, sn),
        }
    }

    /// Registers a certificate under its serial number.
    fn add(&self, section: &str, entry: &serde_json::Value) -> Result<(), Error> {
        let registered = self.read(section, self.send_json("POST", section, entry)?)?;
        self.print(&registered, |registered| {
            println!("{} is registered", registered["sn"].as_str().unwrap_or_default())
        });
        Ok(())
    }

    fn act(&self, section: &str, sn: &str, action: &str, done: &str) -> Result<(), Error> {
        self.send("POST", &format!("{section}/{}/{action}", encoded(sn)), "application/json")?;
        self.tell(sn, done);
        Ok(())
    }
}
