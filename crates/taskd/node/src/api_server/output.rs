//! The receiving node's part of live output: bounds the memory of the calls in progress.

use listener::{Budget, Shares};
use proto::api::{self, ApiError, ApiErrorKind, ApiRequest, ApiResponse, Via};
use tarpc::context::Context;

use super::ApiServer;

/// The memory for the writes in progress, and separately for the reads, in bytes. A call counts as at least
/// [`Budget::SMALL_BYTES_MAX`], so that 8,192 small ones fit. The connection to the leader carries as many.
const CALLS_BYTES_MAX: usize = 128 << 20;

/// The approximate size of a piece without its text, or of a reader without its cursor, in bytes.
const ITEM_BYTES: usize = 64;

/// The memory that a waiting read needs for each byte of a cursor, which the leader decodes, in bytes.
const CURSOR_EXPANSION: usize = 16;

/// The limits on the calls for live output, over both HTTP and RPC.
#[derive(Debug)]
pub(crate) struct OutputLimits {
    writes: Shares,
    reads: Shares,
}

impl Default for OutputLimits {
    fn default() -> Self {
        Self { writes: Shares::new(CALLS_BYTES_MAX), reads: Shares::new(CALLS_BYTES_MAX) }
    }
}

impl ApiServer {
    /// Has the leader execute a write of output or a read of streams.
    pub(super) async fn serve_output(
        &self,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ApiError> {
        let OutputLimits { writes, reads } = &self.options.output_limits;
        let (shares, bytes): (_, usize) = match &request {
            // The node that has forwarded a call has also counted it.
            _ if api::via(&request) == Via::Peer => return self.at_leader(context, request).await,
            ApiRequest::WriteOutput { request, .. } => {
                (writes, request.pieces.iter().map(|piece| ITEM_BYTES + piece.text.len()).sum())
            }
            ApiRequest::ReadStreams { request, .. } => {
                let cursors =
                    request.readers.iter().map(|reader| reader.after.as_ref().map_or(0, String::len));
                (reads, cursors.map(|bytes| ITEM_BYTES + CURSOR_EXPANSION * bytes).sum())
            }
            _ => (reads, 0),
        };
        let caller = self.caller.as_deref().unwrap_or_default();
        let _share = shares.take(caller, bytes.max(Budget::SMALL_BYTES_MAX)).ok_or_else(|| {
            let message = "this node is busy with other live output: retry later, or use another node";
            ApiError::new(ApiErrorKind::Full, message)
        })?;
        self.at_leader(context, request).await
    }
}
