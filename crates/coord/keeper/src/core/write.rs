use bytes::Bytes;

use super::dispatch::RequestInfo;
use super::{Core, Output};
use crate::state::Caller;
use crate::wire::{Code, OpCode, Reply, Request};

impl Core {
    /// Performs a write and sends the watch events. Returns the reply.
    pub(super) fn write(&mut self, info: RequestInfo, body: &Bytes, out: &mut Output) -> Result<Reply, Code> {
        let ids =
            self.connections.get(&info.conn).map_or(&[][..], |connection| connection.identities.as_slice());
        let caller = Caller { session: info.session, ids, cxid: info.xid, time_ms: info.now.wall_ms };
        let written = match Request::decode(info.op, body) {
            Ok(request) => self.state.write(&caller, request),
            // `Reconfig` is the only write that ZooKeeper parses before it assigns a zxid.
            _ if info.op == OpCode::Reconfig => return Err(Code::MarshallingError),
            // ZooKeeper parses the header as part of the path here, so the path is always invalid.
            _ if info.op == OpCode::DeleteContainer => self.state.reject(&caller, Code::BadArguments),
            _ => self.state.reject(&caller, Code::MarshallingError),
        };
        self.fire(&written.changes, out);
        out.txns.push(written.txn);
        self.plan_containers(info.now);
        written.result
    }
}
