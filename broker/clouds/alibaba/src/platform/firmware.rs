//! Firmware files. Every node keeps a copy, so that devices can download them from any node.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use md5::{Digest as _, Md5};
use rollcall_access::registry::{below, parsed};
use rollcall_cluster::{FileError, next_tick};
use rollcall_proto::ids::LogIndex;
use rollcall_proto::schema::roster::Register;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use rollcall_util::text::hex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::Platform;
use crate::device::registration::new_secret;

/// `PRODUCT_KEY/VERSION`.
pub const FIRMWARE: &str = "firmware";
/// Which nodes have which files: `SHA256/NODE_NAME`.
pub const COPIES: &str = "firmware-copies";
/// Between two looks for files that this node lacks.
const LOOK: Duration = Duration::from_millis(500);
/// Unused files that are younger are kept: they may belong to an upload that is not finished.
const KEEP_UNUSED: Duration = Duration::from_secs(3600);
/// How long an upload waits until a majority of the nodes has the file.
const SPREADING: Duration = Duration::from_secs(300);

#[derive(Clone, Serialize, Deserialize)]
pub struct Firmware {
    pub size: u64,
    pub md5: String,
    pub sha256: String,
    /// The part of the device that it is for; left out: the whole device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<String>,
    /// The key that its URLs are signed with.
    pub key: String,
    /// Milliseconds since 1970.
    pub created_at: u64,
}

/// What the operator has said about an uploaded file. It must be true.
#[derive(Default)]
pub struct ExpectedFile {
    pub size: Option<u64>,
    pub md5: Option<String>,
    pub sha256: Option<String>,
    pub module: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("it has more than the {0} bytes that firmware may have (devices.firmware_size)")]
    TooLarge(u64),
    #[error("what came is not what was said: its {0}")]
    Other(String),
    #[error("it broke off: {0}")]
    BrokenOff(String),
    #[error("the disk failed: {0}")]
    Disk(#[from] io::Error),
    #[error("there is such a version already, with other contents: give the new one a number of its own")]
    Taken,
    #[error("too few nodes have it yet to survive the loss of one: upload it again to wait for them")]
    NotSpread,
    #[error("the cluster cannot decide now: upload it again")]
    Unavailable,
}

pub fn name_of(product_key: &str, version: &str) -> String {
    format!("{product_key}/{version}")
}

pub fn firmware(roster: &Roster, product_key: &str, version: &str) -> Option<Firmware> {
    parsed(roster.entry(FIRMWARE, &name_of(product_key, version))?)
}

/// The names of the members that have a file.
pub fn holders(roster: &Roster, sha256: &str) -> Vec<String> {
    let begin = format!("{sha256}/");
    let names = below(roster, COPIES, &begin, None).map(|(node, _)| node.to_owned());
    names.filter(|node| roster.node_named(node).is_some_and(|node| !node.leaving)).collect()
}

/// Whether a file survives the loss of any minority of the nodes.
pub fn is_spread(roster: &Roster, sha256: &str) -> bool {
    let members = roster.nodes().filter(|node| !node.leaving).count();
    holders(roster, sha256).len() > members / 2
}

impl Platform {
    /// Stores a file and waits until a majority of the nodes has it.
    ///
    /// # Errors
    /// [`UploadError`]
    pub async fn upload<E: ToString>(
        &self,
        product_key: &str,
        version: &str,
        expected: ExpectedFile,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<Firmware, UploadError> {
        let (size, md5, sha256) = self.receive(&expected, body).await?;
        let name = name_of(product_key, version);
        let before = self.cluster.roster().entry(FIRMWARE, &name).cloned();
        let firmware = match before.as_ref().and_then(parsed::<Firmware>) {
            Some(known) if known.sha256 != sha256 => return Err(UploadError::Taken),
            Some(known) => known,
            None => {
                let module = expected.module;
                let key = new_secret();
                let created_at = wall_ms();
                let firmware = Firmware { size, md5, sha256, module, key, created_at };
                if !self.write(FIRMWARE, &name, before, &firmware).await {
                    return Err(UploadError::Unavailable);
                }
                firmware
            }
        };
        let mut applied = self.cluster.replica().applied();
        let spread = applied.wait_for(|_| is_spread(&self.cluster.roster(), &firmware.sha256));
        match timeout(SPREADING, spread).await {
            Ok(Ok(_)) => Ok(firmware),
            Ok(Err(_)) | Err(_) => Err(UploadError::NotSpread),
        }
    }

    /// Writes the file to disk. Returns its size, MD5 and SHA-256.
    async fn receive<E: ToString>(
        &self,
        expected: &ExpectedFile,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<(u64, String, String), UploadError> {
        let most = self.config.firmware_size;
        let files = self.cluster.files().clone();
        let mut file = spawn_blocking(move || files.begin()).await.map_err(io::Error::other)??;
        let mut md5 = Md5::new();
        let mut body = std::pin::pin!(body);
        while let Some(piece) = body.next().await {
            let piece = piece.map_err(|error| UploadError::BrokenOff(error.to_string()))?;
            if file.len() + piece.len() as u64 > most {
                return Err(UploadError::TooLarge(most));
            }
            let writing = spawn_blocking(move || {
                md5.update(&piece);
                file.write(&piece).map(|()| (file, md5))
            });
            (file, md5) = writing.await.map_err(io::Error::other)??;
        }
        let size = file.len();
        let md5 = hex(&md5.finalize());
        let is_other =
            |said: &Option<String>, found: &str| said.as_ref().is_some_and(|said| !said.eq_ignore_ascii_case(found));
        if size == 0 || expected.size.is_some_and(|said| said != size) {
            return Err(UploadError::Other(format!("size is {size}")));
        }
        if is_other(&expected.md5, &md5) {
            return Err(UploadError::Other(format!("MD5 is {md5}")));
        }
        let sha256 = expected.sha256.as_ref().map(|text| text.to_ascii_lowercase());
        let finishing = spawn_blocking(move || file.finish(sha256.as_deref()));
        match finishing.await.map_err(io::Error::other)? {
            Ok(sha256) => Ok((size, md5, sha256)),
            Err(FileError::Other { found, .. }) => Err(UploadError::Other(format!("SHA-256 is {found}"))),
            Err(FileError::Io(error)) => Err(error.into()),
        }
    }

    /// Fetches the files that this node lacks from others, and removes those that are no longer used.
    pub(super) async fn keep_firmware(self: Arc<Self>) {
        let mut seen = LogIndex(0);
        let mut tidied = None::<Instant>;
        loop {
            next_tick(LOOK).await;
            // Nothing has changed since no file was missing.
            let applied = *self.cluster.replica().applied().borrow();
            if applied == seen || self.cluster.readiness().is_err() {
                continue;
            }
            let wanted: BTreeSet<String> = {
                let roster = self.cluster.roster();
                let all = roster.entries(FIRMWARE, None).filter_map(|(_, value)| parsed::<Firmware>(value));
                all.map(|firmware| firmware.sha256).collect()
            };
            let mut is_complete = true;
            for sha256 in &wanted {
                is_complete &= self.keep_copy(sha256).await;
            }
            if tidied.is_none_or(|at| at.elapsed() > KEEP_UNUSED) {
                tidied = Some(Instant::now());
                self.tidy(&wanted);
            }
            if is_complete {
                seen = applied;
            }
        }
    }

    /// Fetches a file if this node lacks it, and notes in the registry that it is here. True if both are done.
    async fn keep_copy(&self, sha256: &str) -> bool {
        let me = &self.cluster.config().node_name;
        let name = format!("{sha256}/{me}");
        let is_here = self.cluster.files().path(sha256).is_some() || self.fetch_copy(sha256, me).await;
        if self.cluster.roster().entry(COPIES, &name).is_some() == is_here {
            return is_here;
        }
        // It is new here. Or it is gone, because the disk was replaced or a backup restored.
        let value = is_here.then(|| Bytes::from_static(b"{}"));
        let register = Register { section: COPIES.into(), name, value, ..Register::default() };
        self.cluster.register(register).await.is_ok() && is_here
    }

    async fn fetch_copy(&self, sha256: &str, me: &str) -> bool {
        let holders = holders(&self.cluster.roster(), sha256);
        for node in holders.iter().filter(|node| *node != me) {
            match self.cluster.fetch(sha256, node).await {
                Ok(()) => return true,
                Err(error) => tracing::debug!(sha256, node, %error, "firmware could not be fetched from another node"),
            }
        }
        false
    }

    fn tidy(&self, wanted: &BTreeSet<String>) {
        let files = self.cluster.files();
        for sha256 in files.names().unwrap_or_default().iter().filter(|name| !wanted.contains(*name)) {
            let changed = files.path(sha256).and_then(|path| path.metadata().ok()?.modified().ok());
            let age = changed.and_then(|at| SystemTime::now().duration_since(at).ok());
            if age.is_some_and(|age| age > KEEP_UNUSED)
                && let Err(error) = files.remove(sha256)
            {
                tracing::warn!(sha256, %error, "unused firmware could not be removed from the disk");
            }
        }
    }
}
