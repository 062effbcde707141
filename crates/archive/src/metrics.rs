//! The counters of the archive.

use instruments::{Counter, Registry};

/// The counters of one node. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    pub(crate) tasks: Counter,
    pub(crate) uploaded_bytes: Counter,
    pub(crate) deleted_files: Counter,
    pub(crate) failures: Counter,
    pub(crate) written_value_bytes: Counter,
    pub(crate) read_value_bytes: Counter,
    pub(crate) deleted_values: Counter,
    pub(crate) value_failures: Counter,
}

impl Metrics {
    /// Exports the counters.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("archive_tasks", "Task records written to the archive", self.tasks.clone());
        let help = "Compressed bytes written to the archive";
        registry.register("archive_uploaded_bytes", help, self.uploaded_bytes.clone());
        let help = "Archive files deleted because of the age or size limit";
        registry.register("archive_deleted_files", help, self.deleted_files.clone());
        let help = "Failed attempts to write to the archive, clean it up or read its cluster.json";
        registry.register("archive_failures", help, self.failures.clone());
        let help = "Bytes of large values that this node has written to the storage";
        registry.register("values_written_bytes", help, self.written_value_bytes.clone());
        let help = "Bytes of large values that this node has read from the storage";
        registry.register("values_read_bytes", help, self.read_value_bytes.clone());
        registry.register("values_deleted", "Large values deleted", self.deleted_values.clone());
        let help = "Failed attempts to write or read a part of a large value";
        registry.register("values_failures", help, self.value_failures.clone());
    }
}
