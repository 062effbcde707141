use bytes::Bytes;

use super::dispatch::RequestInfo;
use super::{Core, Now, Output};
use crate::state::{Caller, Written};
use crate::wire::{Code, MultiOp, OpCode, Reply, Request};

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
        self.finish_write(written, info.now, out)
    }

    /// Performs a multi with the identities of the session's connection, and returns the reply instead of sending it. Like an
    /// effect, the reply must wait until `out` is on disk. Returns `None` if the session has no connection.
    pub fn multi(
        &mut self,
        session: i64,
        ops: Vec<MultiOp>,
        now: Now,
        out: &mut Output,
    ) -> Option<Result<Reply, Code>> {
        let connection = self.connections.get(self.attached.get(&session)?)?;
        let caller = Caller { session, ids: connection.identities.as_slice(), cxid: 0, time_ms: now.wall_ms };
        let written = self.state.write(&caller, Request::Multi(ops));
        Some(self.finish_write(written, now, out))
    }

    fn finish_write(&mut self, written: Written, now: Now, out: &mut Output) -> Result<Reply, Code> {
        self.fire(&written.changes, out);
        out.txns.push(written.txn);
        self.plan_containers(now);
        written.result
    }
}
