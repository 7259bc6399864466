//! Everything that can go wrong when a node is asked, with what to do about it.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no answer from {url}: {cause}; is the node running, and is this its http.bind (--url)?")]
    Unreachable { url: String, cause: Box<ureq::Error> },
    #[error("{status}: {detail}")]
    Refused { status: u16, detail: String },
    #[error("401: {detail}; {}", if *.is_given { "is this the node's http.token (--token or ROLLCALL_TOKEN)?" } else { "give the node's http.token with --token or ROLLCALL_TOKEN" })]
    NotSignedIn { detail: String, is_given: bool },
    #[error(
        "the certificate of {url} is not trusted: {cause}; if this is your node, give the certificate of its authority with --ca-file"
    )]
    NotTrusted { url: String, cause: Box<ureq::Error> },
    #[error("{url} does not answer like a Rollcall node: {cause}")]
    NotOurs { url: String, cause: String },
    #[error("{0} clients did not move: they do not go where they are sent, or their load balancer sends them back")]
    NoProgress(u64),
    #[error("{0} does not end in a number like node-3, so there are no nodes above it")]
    NoNumber(String),
    #[error("--watch only works with commands that change nothing")]
    WatchesChanges,
    #[error(
        "--dry-run only works when you change or remove a user, a policy, a block rule or a registered client; nothing was changed"
    )]
    NoDryRun,
    #[error("the cluster is not ready: {0}")]
    NotServing(String),
    #[error("the event stream ended: {0}; to continue, use --after with the last seq that you have seen")]
    BrokenOff(std::io::Error),
    #[error("{name}: {cause}")]
    Input { name: String, cause: std::io::Error },
    #[error("{name} is not JSON: {cause}")]
    NotJson { name: String, cause: serde_json::Error },
    #[error("the two passwords differ: nothing was changed")]
    PasswordsDiffer,
    #[error("{refused} of {all} lines were refused: correct them, and import them again")]
    SomeRefused { refused: usize, all: usize },
    #[error("{file}, line {line}: {why}; nothing was imported")]
    Line { file: String, line: usize, why: String },
    #[error(
        "{file}, line {line}: {cause}\n{imported} of {all} users were imported: correct this, and import the file again"
    )]
    Stopped { file: String, line: usize, cause: Box<Error>, imported: u64, all: usize },
}
