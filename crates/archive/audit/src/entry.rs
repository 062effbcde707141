//! One entry of the audit log, as its source describes it.

use proto::audit::AuditAnswer;

/// Entry for [`Audit::record`](crate::Audit::record). The log adds the time and the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The caller, such as `user:ada`; `unknown` if it cannot be determined.
    pub who: String,
    /// Origin of the connection: `unix`, or an address such as `127.0.0.1:41234`.
    pub from: String,
    /// Name of the RPC, in snake case.
    pub call: String,
    /// IDs and names of the objects that the call affects.
    pub on: Vec<String>,
    /// A short description of the request, without the arguments, variables and payloads of tasks.
    pub detail: Option<String>,
    /// Result of the call.
    pub answer: AuditAnswer,
    /// Text of the error, if there is one.
    pub message: Option<String>,
}
