//! The marker file of a node that has formed a second cluster after it lost its disk. It survives restarts, and the
//! emptying of the directory, until the node is back in its former cluster.

use std::io;
use std::path::Path;

use super::marker;

pub(super) const FORMER_CLUSTER_FILE: &str = "former-cluster";

/// The cluster that a node must rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerCluster {
    /// The id under which the node has formed the second cluster. It must not serve under that id again.
    pub second_node_id: u64,
    /// The RPC address of a member of the former cluster.
    pub address: String,
}

impl FormerCluster {
    /// Reads the marker in a data directory. One that a crash has left incomplete counts as absent.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        Ok(marker::read(&dir.join(FORMER_CLUSTER_FILE))?.and_then(|text| Self::parse(&text)))
    }

    fn parse(text: &str) -> Option<Self> {
        let (id, address) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(FormerCluster { second_node_id: u64::from_str_radix(id, 16).ok()?, address: address.to_owned() })
    }

    /// Durably writes the marker.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        marker::write(&dir.join(FORMER_CLUSTER_FILE), &format!("{:016x} {}\n", self.second_node_id, self.address))
    }

    /// Durably removes the marker, if there is one.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove(dir: &Path) -> io::Result<()> {
        marker::remove(&dir.join(FORMER_CLUSTER_FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DataDir, DataDirIdentity};
    use super::*;

    #[test]
    fn marker_outlives_the_data_of_the_second_cluster() {
        let tmp = tempfile::tempdir().unwrap();
        let identity = DataDirIdentity { cluster: "fleet".into(), node: "node-0".into() };
        let second = DataDir::open(tmp.path(), &identity, 7).unwrap();
        let former = FormerCluster { second_node_id: 7, address: "node-1:7400".into() };
        former.write(tmp.path()).unwrap();
        second.discard().unwrap();

        let emptied = DataDir::open(tmp.path(), &identity, 8).unwrap();
        assert_eq!((emptied.node_id(), emptied.has_been_used().unwrap()), (8, false));
        assert_eq!(FormerCluster::read(tmp.path()).unwrap(), Some(former));
        FormerCluster::remove(tmp.path()).unwrap();
        assert_eq!(FormerCluster::read(tmp.path()).unwrap(), None);
    }

    #[test]
    fn incomplete_marker_counts_as_absent() {
        assert_eq!(FormerCluster::parse("0000000000000007 node-1:74"), None);
    }
}
