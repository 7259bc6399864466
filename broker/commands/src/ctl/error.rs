//! The errors of `rollcall ctl` and its HTTP client.

use rollcall_api::problem::EntryMessage;

use super::document::files::DocumentError;

/// Why a command failed. The messages are for operators, and suggest a remedy where there is one.
#[derive(Debug, thiserror::Error)]
pub enum CtlError {
    #[error("no answer from {url}: {cause}; is the node running, and is this its http.bind (--url)?")]
    Unreachable { url: String, cause: Box<ureq::Error> },
    #[error("{status}: {detail}")]
    Refused { status: u16, detail: String },
    #[error("401: {detail}; {}", if *.has_token { "is this the node's http.token (--token or ROLLCALL_TOKEN)?" } else { "give the node's http.token with --token or ROLLCALL_TOKEN" })]
    Unauthorized { detail: String, has_token: bool },
    #[error(
        "the certificate of {url} is not trusted: {cause}; if this is your node, give the certificate of its authority with --ca-file"
    )]
    UntrustedCertificate { url: String, cause: Box<ureq::Error> },
    #[error("{url} does not answer like a Rollcall node: {cause}")]
    UnexpectedResponse { url: String, cause: String },
    #[error("{0} clients did not move: they ignore the redirect, or their load balancer sends them back")]
    RebalanceStalled(u64),
    #[error("{0} does not end in a number like node-3, so there are no nodes above it")]
    UnnumberedNodeName(String),
    #[error("nothing was published: a receipt needs QoS 1 or 2, and a topic that `rollcall ctl receipts` lists")]
    ReceiptsOff,
    #[error("no receipt has come in time: the subscriber may be offline; see `rollcall ctl subscriptions --topic`")]
    NoReceipt,
    #[error("not waiting, or already being published: {0}")]
    DelayedNotWaiting(String),
    #[error("it is too late to cancel {0} more: the broker is already publishing them")]
    DelayedBeingPublished(u64),
    #[error("--watch only works with commands that change nothing")]
    WatchNotReadOnly,
    #[error(
        "--dry-run only works with apply, and when you change or remove a user, a policy, a block rule or a registered client; nothing was changed"
    )]
    DryRunUnsupported,
    #[error("arguments and options go after the command, as in `rollcall ctl {example}`")]
    ArgumentBeforeCommand { example: &'static str },
    #[error("`rollcall ctl session` takes one client id; `rollcall ctl sessions --help` lists the other commands")]
    TooManyClientIds,
    #[error("404: {detail}\n{}", crate::ctl::sessions::PRESENCE_HINT)]
    NoSession { detail: String },
    #[error("there is no node {name}; the nodes are {known_names}")]
    UnknownNode { name: String, known_names: String },
    #[error("{name} is a sink of the type {sink_type}, not a bridge; use `rollcall ctl sinks`")]
    NotABridge { name: String, sink_type: String },
    #[error("the connection test failed: {0}")]
    SinkCheckFailed(String),
    #[error("{verdict}: {reason}")]
    SinkTrialFailed { verdict: &'static str, reason: String },
    #[error("the cluster is not ready: {0}")]
    ClusterNotReady(String),
    #[error("the stream ended: {0}; `events` can continue with --after and the last seq that you have seen")]
    StreamEnded(std::io::Error),
    #[error("{name}: {cause}")]
    Io { name: String, cause: std::io::Error },
    #[error("{name} is not JSON: {cause}")]
    InvalidJson { name: String, cause: serde_json::Error },
    #[error("the two passwords differ: nothing was changed")]
    PasswordsDiffer,
    #[error("{refused} of {total} lines were refused: correct them, and import them again")]
    LinesRefused { refused: usize, total: usize },
    #[error("{file}, line {line}: {reason}; nothing was imported")]
    InvalidLine { file: String, line: usize, reason: String },
    #[error(
        "{file}, line {line}: {cause}\n{imported} of {total} users were imported: correct this, and import the file again"
    )]
    ImportAborted { file: String, line: usize, cause: Box<CtlError>, imported: u64, total: usize },
    #[error(
        "--tenant {0} does not apply to this command: leave it out, and give full names such as $tenant/NAME/TOPIC"
    )]
    TenantUnsupported(String),
    #[error("{name} exists, but does not belong to the tenant {tenant}: these names are shared by all tenants")]
    EntryOutsideTenant { name: String, tenant: String },
    #[error("not reloaded: {0}")]
    NotReloaded(String),
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// The node has refused a document because of these entries.
    #[error("{detail}")]
    EntriesRefused { detail: String, errors: Vec<EntryMessage> },
    /// The result of `diff` if anything would change.
    #[error("the cluster differs from the document")]
    Differs,
    /// Any failure of `diff`, which has an exit code of its own.
    #[error(transparent)]
    DiffFailed(Box<CtlError>),
}

impl CtlError {
    /// Returns whether the command line is invalid regardless of the cluster, like those that clap rejects.
    pub fn is_usage_error(&self) -> bool {
        matches!(self, Self::ArgumentBeforeCommand { .. } | Self::TooManyClientIds | Self::TenantUnsupported(_))
    }
}

/// Why the value of a command-line option is invalid. clap prints the message after the option's name.
#[derive(Debug, thiserror::Error)]
pub enum ArgumentError {
    #[error("an address such as http://127.0.0.1:8080")]
    InvalidUrl,
    #[error("a whole number, or none")]
    InvalidLimit,
    #[error("a whole number, or auto")]
    InvalidShardCount,
    #[error("write a name, then =, then its value")]
    InvalidPair,
    #[error("a time such as '2026-12-25 14:00', 2026-12-25, 14:00, 'yesterday 14:00', or 2h for two hours ago")]
    InvalidTime,
}
