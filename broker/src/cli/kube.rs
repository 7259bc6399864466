//! `rollcall kube`: the Helm chart's hooks, which create Secrets before pods start and remove nodes before a
//! scale-down.

mod api;
mod error;
mod secrets;

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use rollcall_commands::certs::parse_host;
use rollcall_commands::ctl::{AdminClient, ConnectArgs};

use api::{KubeClient, STATEFUL_SETS};
pub use error::KubeError;
use error::SecretArgumentError;
use secrets::{CertificateSecret, TokenSecret};

/// How long requests are retried. It covers an unavailable API server, and RBAC rules that have not propagated yet.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `rollcall kube`.
#[derive(Debug, Args)]
pub struct KubeOptions {
    /// The directory with the service account's token, its namespace, and the API server's CA certificate
    #[arg(long, value_name = "FOLDER", default_value = "/var/run/secrets/kubernetes.io/serviceaccount", global = true)]
    service_account: PathBuf,
    #[command(subcommand)]
    command: KubeCommand,
}

#[derive(Debug, Subcommand)]
enum KubeCommand {
    /// Create Secrets with certificates and tokens. Existing values are kept; a certificate is only replaced if its
    /// names have changed, or if it expires within a year
    Secrets {
        /// A Secret with an authority and a certificate for these hosts. Can be repeated
        #[arg(long = "certificate", value_name = "SECRET=HOST,HOST", value_parser = parse_certificate_secret)]
        certificates: Vec<CertificateSecret>,
        /// A Secret with a random token under each of these keys
        #[arg(long, value_name = "SECRET=KEY,KEY", value_parser = parse_token_secret)]
        tokens: Option<TokenSecret>,
    },
    /// Remove nodes from the cluster before their pods are deleted. This does nothing unless the number of pods shrinks
    ScaleDown {
        /// The StatefulSet of the nodes, which have the names of its pods
        stateful_set: String,
        /// How many pods it will have
        #[arg(long, value_name = "COUNT")]
        to: u64,
        #[command(flatten)]
        access: ConnectArgs,
    },
}

/// Runs `rollcall kube`.
///
/// # Errors
/// Fails if the API server or the cluster rejects a request, or does not respond in time.
pub fn run(options: &KubeOptions) -> Result<(), KubeError> {
    let api = KubeClient::in_cluster(&options.service_account)?;
    match &options.command {
        KubeCommand::Secrets { certificates, tokens } => {
            certificates.iter().try_for_each(|secret| with_retries(|| secret.reconcile(&api)))?;
            tokens.iter().try_for_each(|tokens| with_retries(|| tokens.reconcile(&api)))
        }
        KubeCommand::ScaleDown { stateful_set, to, access } => {
            let found = with_retries(|| api.get(STATEFUL_SETS, stateful_set))?;
            // Kubernetes always sets it. Without the object, this is a new release.
            let pods = found.and_then(|found| found["spec"]["replicas"].as_u64()).unwrap_or(0);
            if pods <= *to {
                println!("{stateful_set} has {pods} pods and will have {to}: no node has to leave");
                return Ok(());
            }
            Ok(AdminClient::new(access).remove_node_and_higher_ordinals(&format!("{stateful_set}-{to}"))?)
        }
    }
}

/// Runs `attempt`, and repeats it after retryable errors for up to [`RETRY_TIMEOUT`].
fn with_retries<T>(attempt: impl Fn() -> Result<T, KubeError>) -> Result<T, KubeError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt() {
            Err(error) if error.is_retryable() && Instant::now() < deadline => {
                eprintln!("rollcall: {error}; trying again");
                sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Splits an argument of the form `SECRET=ITEM,ITEM`.
fn split_secret_argument(text: &str) -> Option<(String, Vec<String>)> {
    let (secret, items) = text.split_once('=')?;
    let items: Vec<String> = items.split(',').map(str::to_owned).collect();
    (!secret.is_empty() && items.iter().all(|item| !item.is_empty())).then(|| (secret.to_owned(), items))
}

fn parse_certificate_secret(text: &str) -> Result<CertificateSecret, SecretArgumentError> {
    let (secret, hosts) = split_secret_argument(text).ok_or(SecretArgumentError::MalformedHosts)?;
    hosts.iter().try_for_each(|name| parse_host(name).map(drop))?;
    Ok(CertificateSecret { secret, hosts })
}

fn parse_token_secret(text: &str) -> Result<TokenSecret, SecretArgumentError> {
    let (secret, keys) = split_secret_argument(text).ok_or(SecretArgumentError::MalformedKeys)?;
    Ok(TokenSecret { secret, keys })
}
