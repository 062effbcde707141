//! The permission and the size limit under which the body of a request is read.

use proto::api::Method;

/// Upper bound on a body that needs no authorization, in bytes. A token has about 50.
const LOGIN_BYTES_MAX: usize = 4 << 10;

/// Upper bound on the options of a command, in bytes. The longest is a free-text reason.
const OPTIONS_BYTES_MAX: usize = 64 << 10;

/// Upper bound on a schedule or the cluster's configuration, in bytes. Above what the API accepts of either, so that the API's own
/// message reports a text that is slightly too long.
const DOCUMENT_BYTES_MAX: usize = 512 << 10;

/// Upper bound on the sync of a worker, in bytes. It leaves room for escaped results, and keeps a forwarded sync within one frame.
const SYNC_BYTES_MAX: usize = 6 << 20;

/// Upper bound on a write of output or a read of streams, in bytes. It leaves room for escaped text and for
/// the largest cursors.
const OUTPUT_BYTES_MAX: usize = 2 << 20;

/// The conditions under which the body of a request is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyRule {
    /// The RPC whose permission the caller needs, or `None` if anyone may send the request.
    pub(crate) method: Option<Method>,
    /// Whether the path has the form `/v1/COLLECTION/OBJECT…`, and a denial is recorded with that object.
    pub(crate) names_object: bool,
    /// Upper bound on the body, in bytes, in addition to the server's.
    pub(super) bytes_max: usize,
}

impl BodyRule {
    /// Returns the rule for a login or a logout.
    pub(crate) const fn login() -> Self {
        Self { method: None, names_object: false, bytes_max: LOGIN_BYTES_MAX }
    }

    /// Returns the rule for the options of a command.
    pub(crate) const fn options(method: Method) -> Self {
        Self { method: Some(method), names_object: true, bytes_max: OPTIONS_BYTES_MAX }
    }

    /// Returns the rule for a schedule or a configuration.
    pub(crate) const fn document(method: Method) -> Self {
        Self { bytes_max: DOCUMENT_BYTES_MAX, ..Self::options(method) }
    }

    /// Returns the rule for tasks, which only the server limits.
    pub(crate) const fn tasks(method: Method) -> Self {
        Self { bytes_max: usize::MAX, ..Self::options(method) }
    }

    /// Returns the rule for a large value, which its handler streams. None of it may be buffered as a whole.
    pub(crate) const fn value(method: Method) -> Self {
        Self { bytes_max: 0, ..Self::options(method) }
    }

    /// Returns the rule for the sync of a worker. The session in its path is not recorded.
    pub(crate) const fn sync(method: Method) -> Self {
        Self { method: Some(method), names_object: false, bytes_max: SYNC_BYTES_MAX }
    }

    /// Returns the rule for a write of output or a read of streams.
    pub(crate) const fn output(method: Method) -> Self {
        Self { bytes_max: OUTPUT_BYTES_MAX, ..Self::sync(method) }
    }
}
