//! `rollcall kube`: what the Helm chart has to do in Kubernetes before pods start or go.

mod api;
mod error;
mod secrets;

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use rollcall_certs::host;
use rollcall_ctl::{Access, Node};

use api::{Api, STATEFUL_SETS};
pub use error::Error;
use secrets::{Certified, Tokens};

/// How long the API server may take to answer, and to learn what the service account may do.
const PATIENCE: Duration = Duration::from_secs(30);
/// Between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Options {
    /// Where the pod finds the token of its service account, its namespace, and the authority of the API server
    #[arg(long, value_name = "FOLDER", default_value = "/var/run/secrets/kubernetes.io/serviceaccount", global = true)]
    service_account: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create Secrets with certificates and tokens. What they contain already is kept; a certificate is only replaced if its
    /// names have changed, or if it expires within a year
    Secrets {
        /// A Secret with an authority and a certificate for these hosts. Can be repeated
        #[arg(long = "certificate", value_name = "SECRET=HOST,HOST", value_parser = certified)]
        certificates: Vec<Certified>,
        /// A Secret with a random token under each of these keys
        #[arg(long, value_name = "SECRET=KEY,KEY", value_parser = tokens)]
        tokens: Option<Tokens>,
    },
    /// Remove nodes from the cluster before their pods go. This does nothing if no pod will go
    ScaleDown {
        /// The StatefulSet of the nodes, which have the names of its pods
        stateful_set: String,
        /// How many pods it will have
        #[arg(long, value_name = "COUNT")]
        to: u64,
        #[command(flatten)]
        access: Access,
    },
}

/// Runs `rollcall kube`.
///
/// # Errors
/// If the API server or the cluster refuses, or does not answer in time.
pub fn run(options: &Options) -> Result<(), Error> {
    let api = Api::of_pod(&options.service_account)?;
    match &options.command {
        Command::Secrets { certificates, tokens } => {
            certificates.iter().try_for_each(|certified| patiently(|| certified.provide(&api)))?;
            tokens.iter().try_for_each(|tokens| patiently(|| tokens.provide(&api)))
        }
        Command::ScaleDown { stateful_set, to, access } => {
            let found = patiently(|| api.get(STATEFUL_SETS, stateful_set))?;
            // Kubernetes always sets it. Without the object, this is a new release.
            let pods = found.and_then(|found| found["spec"]["replicas"].as_u64()).unwrap_or(0);
            if pods <= *to {
                println!("{stateful_set} has {pods} pods and will have {to}: no node has to leave");
                return Ok(());
            }
            Ok(Node::new(access).remove_from(&format!("{stateful_set}-{to}"))?)
        }
    }
}

/// Tries again for a while if that can help.
fn patiently<T>(attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(error) if error.may_pass() && Instant::now() < deadline => {
                eprintln!("rollcall: {error}; trying again");
                sleep(PAUSE);
            }
            result => return result,
        }
    }
}

/// `SECRET=ITEM,ITEM`
fn secret_with(text: &str) -> Option<(String, Vec<String>)> {
    let (secret, items) = text.split_once('=')?;
    let items: Vec<String> = items.split(',').map(str::to_owned).collect();
    (!secret.is_empty() && items.iter().all(|item| !item.is_empty())).then(|| (secret.to_owned(), items))
}

fn certified(text: &str) -> Result<Certified, &'static str> {
    let (secret, hosts) =
        secret_with(text).ok_or("the name of a Secret and hosts, such as mqtt-tls=mqtt.example.com")?;
    hosts.iter().try_for_each(|name| host(name).map(drop))?;
    Ok(Certified { secret, hosts })
}

fn tokens(text: &str) -> Result<Tokens, &'static str> {
    let (secret, keys) =
        secret_with(text).ok_or("the name of a Secret and its keys, such as mqtt-http=token,viewer")?;
    Ok(Tokens { secret, keys })
}
