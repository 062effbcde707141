use bytes::Bytes;

use super::connection::Attached;
use super::identity::AuthFailed;
use super::{ConnId, Core, Now, Output};
use crate::wire::{Code, OpCode, Reply, ReplyHeader, Request, RequestHeader, XID_PING, reply_frame};

/// Connection, session and header of the request being handled.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestInfo {
    pub(super) conn: ConnId,
    pub(super) session: i64,
    pub(super) xid: i32,
    pub(super) op: OpCode,
    pub(super) now: Now,
}

/// Outcome of a request: a reply, an error code for the reply's header, or a closed connection that gets no reply.
pub(super) enum Outcome {
    Reply(Result<Reply, Code>),
    Closed,
}

impl Core {
    /// Handles a frame from a connection that has a session.
    pub(super) fn request(
        &mut self,
        conn: ConnId,
        attached: Attached,
        frame: &Bytes,
        now: Now,
        out: &mut Output,
    ) {
        let Ok((RequestHeader { xid, op }, body)) = RequestHeader::split(frame) else {
            return self.reject(conn, out);
        };
        // Authentication applies to the connection: it needs no open session, and does not extend the session.
        let op = match OpCode::try_from(op) {
            Ok(OpCode::Auth) => return self.authenticate(conn, xid, &body, out),
            Ok(OpCode::Sasl) => return self.sasl(conn, xid, &body, out),
            op => op,
        };
        // ZooKeeper also ignores requests of a session that is closing. Their connection is about to be closed.
        let Attached { session, timeout_ms } = attached;
        if self.state.session(session).is_none() {
            return;
        }
        self.expiry.update(session, now.ms(), timeout_ms);
        let Ok(op) = op else { return self.unimplemented(conn, xid, out) };
        let info = RequestInfo { conn, session, xid, op, now };
        let outcome = match op {
            OpCode::Notification | OpCode::Error | OpCode::CreateSession | OpCode::Auth | OpCode::Sasl => {
                return self.unimplemented(conn, xid, out);
            }
            OpCode::Ping => Outcome::Reply(Ok(Reply::Empty)),
            OpCode::CloseSession => {
                self.end_session(session, now, out);
                Outcome::Reply(Ok(Reply::Empty))
            }
            OpCode::Create
            | OpCode::Create2
            | OpCode::CreateContainer
            | OpCode::CreateTtl
            | OpCode::Delete
            | OpCode::DeleteContainer
            | OpCode::SetData
            | OpCode::SetAcl
            | OpCode::Check
            | OpCode::Multi
            | OpCode::Reconfig => Outcome::Reply(self.write(info, &body, out)),
            _ => self.read(info, &body, out),
        };
        match outcome {
            Outcome::Reply(result) => self.execute(info, result, out),
            Outcome::Closed => return,
        }
        if op == OpCode::CloseSession {
            self.close(conn, out);
        }
    }

    /// Sends the reply to a request, or its error code. The header carries the zxid of the last transaction.
    fn execute(&mut self, info: RequestInfo, result: Result<Reply, Code>, out: &mut Output) {
        let RequestInfo { conn, xid, op, now, .. } = info;
        let (reply, err) = match result {
            Ok(reply) => (reply, Code::Ok),
            Err(code) => (Reply::Empty, code),
        };
        let xid = if op == OpCode::Ping { XID_PING } else { xid };
        let header = ReplyHeader { xid, zxid: self.state.last_zxid(), err: err.number() };
        self.note_reply(conn, short_name(op), info.xid, now);
        self.send(conn, reply_frame(header, &reply), out);
    }

    pub(super) fn note_reply(&mut self, conn: ConnId, op: &'static str, cxid: i32, now: Now) {
        let zxid = self.state.last_zxid();
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let stats = &mut connection.stats;
        if cxid >= 0 {
            stats.last_cxid = i64::from(cxid);
        }
        (stats.last_zxid, stats.last_op, stats.last_response_ms) = (zxid, op, now.wall_ms);
    }

    /// Handles an unknown operation as ZooKeeper does: with an error, then by closing the connection.
    fn unimplemented(&mut self, conn: ConnId, xid: i32, out: &mut Output) {
        self.send_header(conn, ReplyHeader { xid, zxid: -1, err: Code::Unimplemented.number() }, out);
        self.reject(conn, out);
    }

    fn authenticate(&mut self, conn: ConnId, xid: i32, body: &Bytes, out: &mut Output) {
        let Ok(Request::Auth { scheme, auth, .. }) = Request::decode(OpCode::Auth, body) else {
            return self.reject(conn, out);
        };
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let max = self.settings.identities_per_connection_max;
        match connection.identities.authenticate(&scheme, auth.as_deref(), max) {
            Ok(()) => self.send_header(conn, ReplyHeader { xid, zxid: 0, err: Code::Ok.number() }, out),
            Err(AuthFailed) => {
                self.stats.auth_failed += 1;
                self.send_header(conn, ReplyHeader { xid, zxid: 0, err: Code::AuthFailed.number() }, out);
                self.close(conn, out);
            }
        }
    }

    /// Handles a SASL request like a ZooKeeper without SASL: accepts any token, returns none and adds no identity.
    fn sasl(&mut self, conn: ConnId, xid: i32, body: &Bytes, out: &mut Output) {
        match Request::decode(OpCode::Sasl, body) {
            Ok(Request::Sasl { token: Some(_) }) => {
                let header = ReplyHeader { xid, zxid: 0, err: Code::Ok.number() };
                self.send(conn, reply_frame(header, &Reply::Sasl(None)), out);
            }
            _ => self.reject(conn, out),
        }
    }

    fn send_header(&mut self, conn: ConnId, header: ReplyHeader, out: &mut Output) {
        self.send(conn, reply_frame(header, &Reply::Empty), out);
    }
}

/// Returns ZooKeeper's short name of an operation, such as `GETD`. The four-letter word `cons` shows it for each connection.
const fn short_name(op: OpCode) -> &'static str {
    match op {
        OpCode::Ping => "PING",
        OpCode::Multi => "MULT",
        OpCode::MultiRead => "MLTR",
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => "CREA",
        OpCode::Delete | OpCode::DeleteContainer => "DELE",
        OpCode::SetData => "SETD",
        OpCode::Reconfig => "RECO",
        OpCode::SetAcl => "SETA",
        OpCode::CloseSession => "CLOS",
        OpCode::Sync => "SYNC",
        OpCode::Check => "CHEC",
        OpCode::Exists => "EXIS",
        OpCode::GetData => "GETD",
        OpCode::SetWatches => "SETW",
        OpCode::SetWatches2 => "STW2",
        OpCode::AddWatch => "ADDW",
        OpCode::GetAcl => "GETA",
        OpCode::GetChildren | OpCode::GetChildren2 => "GETC",
        OpCode::GetAllChildrenNumber => "GETACN",
        OpCode::CheckWatches => "CHKW",
        OpCode::RemoveWatches => "REMW",
        OpCode::WhoAmI => "HOMI",
        OpCode::GetEphemerals => "GETE",
        _ => "NA",
    }
}
