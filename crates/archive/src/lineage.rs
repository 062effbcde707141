//! The clusters whose files this node reads.

use proto::ClusterId;
use proto::archive::Predecessor;

/// The contents of `cluster.json` as this node last read or wrote them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The ID of this cluster.
    pub(crate) cluster: ClusterId,
    /// The random ID of the archive. It changes if the storage was emptied or replaced.
    pub(crate) id: String,
    /// The earlier clusters, oldest first.
    pub(crate) predecessors: Vec<Predecessor>,
    /// The time before which bulk files were deleted because of the size limit, in Unix milliseconds.
    pub(crate) bulk_deleted_before_ms: Option<u64>,
    /// A recent time at which the age limit was applied, in Unix milliseconds.
    pub(crate) cleaned_ms: u64,
}

impl Lineage {
    /// Returns the clusters whose files are read, ending with this one.
    pub(crate) fn readable(&self) -> Vec<ClusterId> {
        self.predecessors.iter().map(|earlier| earlier.cluster).chain([self.cluster]).collect()
    }

    /// Returns the clusters whose files may be deleted, ending with this one.
    pub(crate) fn owned(&self) -> Vec<ClusterId> {
        let adopted = self.predecessors.iter().filter(|earlier| earlier.is_adopted);
        adopted.map(|earlier| earlier.cluster).chain([self.cluster]).collect()
    }
}
