//! State shared by the tasks of the engine thread: the core, the connections, and the transactions that wait for the disk.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use clock::{Clock, Instant, LogLimiter, SharedClock};
use tokio::io::AsyncWrite;
use tokio::sync::Notify;
use tracing::{debug, warn};

use super::admin_commands::{self, AdminCommand};
use super::connection_state::{ConnectionState, Phase};
use super::control::Control;
use super::expiry_grace::ExpiryGrace;
use super::group::{Group, Groups, Requests};
use super::local::LocalWrite;
use super::{LOG_PERIOD, Options};
use crate::core::{ConnId, Core, Effect, Now};
use crate::state::{Image, Txn};

/// Bytes of buffer space for one read from a socket.
const READ_BYTES: usize = 64 << 10;
/// Bytes of executed requests after which an idle disk gets their transactions, so that the disk writes while the engine
/// executes further requests.
const FIRST_BYTES: usize = 16 << 10;
/// Upper bound on the time for which one connection's requests are executed before other connections are served. The limit
/// is a time, because some requests take a thousand times as long as others of the same size.
const TURN: Duration = Duration::from_millis(5);

/// State shared by the engine's tasks: the core, the connections, and the transactions that wait for the disk. The tasks run
/// on one thread, and none of them holds a borrow of this state across an await.
pub(super) struct Connections {
    pub(super) core: Core,
    pub(super) options: Options,
    pub(super) control: Arc<Control>,
    clock: SharedClock,
    by_id: BTreeMap<ConnId, ConnectionState>,
    next_conn: u64,
    groups: Groups,
    pub(super) expiry_grace: ExpiryGrace,
    /// Connections that are not read until fewer transactions wait for the disk.
    waiting_for_disk: Vec<ConnId>,
    /// Notifies the disk task that there are transactions to write.
    commit: Rc<Notify>,
    /// Zxid of the last transaction that is on disk.
    synced_zxid: i64,
    snapshot_wanted: bool,
    reading: bool,
    buffered_bytes: usize,
    scratch: BytesMut,
    address: SocketAddr,
    started: Instant,
    /// Number of connections rejected because `connections_max` were open.
    rejected: u64,
    snapshots: u64,
    rejection_log: LogLimiter,
    cut: LogLimiter,
}

/// State of a connection after [`Connections::flush`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flushed {
    /// The connection may be read.
    Readable,
    /// The connection has to wait: for its client to accept bytes, or for a limit to allow more reading.
    Waiting,
    /// The connection is closed.
    Ended,
}

/// Reason why the execution of received requests stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// All complete requests were executed, so more bytes are needed.
    NeedsBytes,
    /// A limit defers the next request, or the connection is closing; [`Connections::flush`] determines which.
    Blocked,
}

impl Connections {
    pub(super) fn new(
        core: Core,
        options: Options,
        address: SocketAddr,
        control: Arc<Control>,
        clock: SharedClock,
        commit: Rc<Notify>,
    ) -> Self {
        let started = clock.now();
        let synced_zxid = core.state().last_zxid();
        Self {
            core,
            options,
            control,
            clock,
            by_id: BTreeMap::new(),
            next_conn: 1,
            groups: Groups::default(),
            expiry_grace: ExpiryGrace::default(),
            waiting_for_disk: Vec::new(),
            commit,
            synced_zxid,
            snapshot_wanted: false,
            reading: true,
            buffered_bytes: 0,
            scratch: BytesMut::new(),
            address,
            started,
            rejected: 0,
            snapshots: 0,
            rejection_log: LogLimiter::new(LOG_PERIOD),
            cut: LogLimiter::new(LOG_PERIOD),
        }
    }

    pub(super) fn now(&self) -> Now {
        now(&*self.clock)
    }

    /// Returns the number of open connections.
    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the number of executed requests whose replies wait for the disk.
    pub(super) fn outstanding(&self) -> usize {
        self.by_id.values().map(|connection| connection.outstanding).sum()
    }

    /// Returns the number of executed requests of `conn` whose replies wait for the disk.
    pub(super) fn outstanding_of(&self, conn: ConnId) -> usize {
        self.by_id.get(&conn).map_or(0, |connection| connection.outstanding)
    }

    /// Returns the zxid of the last transaction that is on disk.
    pub(super) fn synced_zxid(&self) -> i64 {
        self.synced_zxid
    }

    /// Returns the address that the server listens on.
    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the time since the server started.
    pub(super) fn uptime(&self) -> Duration {
        self.clock.now().since(self.started)
    }

    /// Returns the number of connections rejected because `connections_max` were open.
    pub(super) fn rejected(&self) -> u64 {
        self.rejected
    }

    /// Returns the number of snapshots begun.
    pub(super) fn snapshots(&self) -> u64 {
        self.snapshots
    }

    /// Returns the time by which a connection must have sent its first request.
    pub(super) fn handshake_due(&self, conn: ConnId) -> Option<Instant> {
        self.by_id.get(&conn).map(|connection| connection.opened + self.options.handshake_timeout)
    }

    /// Registers a connection accepted from `peer`. Returns `None` if `connections_max` connections are open already.
    pub(super) fn open(&mut self, peer: SocketAddr) -> Option<ConnId> {
        let now = self.now();
        if self.by_id.len() >= self.options.connections_max {
            self.rejected += 1;
            if let Some(suppressed) = self.rejection_log.due(now.monotonic) {
                let max = self.options.connections_max;
                warn!(%peer, max, suppressed, "rejected a connection: connections_max reached");
            }
            return None;
        }
        let conn = ConnId(self.next_conn);
        self.next_conn += 1;
        self.by_id.insert(conn, ConnectionState::new(peer, now.monotonic));
        self.core.open(conn, peer, now);
        Some(conn)
    }

    /// Removes a connection whose socket is closed.
    pub(super) fn closed(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.remove(&conn) {
            self.buffered_bytes -= connection.buffered();
            let now = self.now();
            self.core.closed(conn, now);
        }
    }

    /// Stores the waker of a connection's task, so that other tasks can wake it, for example when replies are ready to be
    /// sent.
    pub(super) fn wake_later(&mut self, conn: ConnId, waker: &Waker) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.waker = Some(waker.clone());
        }
    }

    /// Drops the stored waker when the connection's task begins to run, so that the task does not wake itself.
    pub(super) fn awake(&mut self, conn: ConnId) {
        if let Some(connection) = self.by_id.get_mut(&conn) {
            connection.waker = None;
        }
    }

    /// Prepares `input` for the next read from the socket. If `input` is empty, it gets a buffer that all connections share,
    /// so that idle connections hold no memory. Returns whether it got the shared buffer; pass this to
    /// [`return_buffer`](Self::return_buffer).
    pub(super) fn lend_buffer(&mut self, input: &mut BytesMut) -> bool {
        let shared = input.is_empty();
        if shared {
            mem::swap(input, &mut self.scratch);
        }
        // Grows with the bytes received, not with the length that the client announces.
        input.reserve(READ_BYTES);
        shared
    }

    /// Takes the shared buffer back after a read. An incomplete request at its end is copied, and stays with the connection.
    pub(super) fn return_buffer(&mut self, conn: ConnId, input: &mut BytesMut, shared: bool) {
        if shared {
            let rest = BytesMut::from(&input[..]);
            self.scratch = mem::replace(input, rest);
            self.scratch.clear();
        } else if input.is_empty() {
            *input = BytesMut::new();
        }
        let Some(connection) = self.by_id.get_mut(&conn).filter(|connection| connection.phase != Phase::Cut)
        else {
            return;
        };
        self.buffered_bytes = self.buffered_bytes - connection.partial + input.len();
        connection.partial = input.len();
        self.enforce_buffer_limit();
    }

    /// Closes connections until all buffered bytes together are within `buffered_bytes_max`, beginning with the connection
    /// that buffers the most.
    fn enforce_buffer_limit(&mut self) {
        while self.buffered_bytes > self.options.buffered_bytes_max {
            let open = self.by_id.iter_mut().filter(|(_, connection)| connection.phase != Phase::Cut);
            let Some((conn, connection)) = open.max_by_key(|(_, connection)| connection.buffered()) else {
                return;
            };
            let conn = *conn;
            self.buffered_bytes -= connection.cut();
            self.warn_closed(
                conn,
                "the total buffer limit was exceeded, and this connection buffered the most data",
            );
        }
    }

    /// Executes the complete requests at the front of `input`, as far as the limits allow.
    pub(super) fn execute(&mut self, conn: ConnId, input: &mut BytesMut) -> Progress {
        let Some(connection) = self.by_id.get_mut(&conn).filter(|connection| connection.phase == Phase::Open)
        else {
            return Progress::Blocked;
        };
        if !connection.greeted
            && let Some(first) = input.first_chunk::<4>()
            && let Some(command) = AdminCommand::parse(*first)
        {
            self.run_command(conn, command);
            input.clear();
            return Progress::Blocked;
        }
        let now = now(&*self.clock);
        let mut room = if connection.outbox.len() >= self.options.reply_bytes_pause {
            0
        } else {
            self.options.requests_outstanding_max.saturating_sub(connection.outstanding)
        };
        let (mut count, mut executed) = (0, 0);
        let progress = loop {
            let Some(header) = input.first_chunk::<4>() else { break Progress::NeedsBytes };
            let announced = i32::from_be_bytes(*header);
            let Some(length) =
                usize::try_from(announced).ok().filter(|length| *length <= self.options.core.frame_bytes_max)
            else {
                connection.phase = Phase::Cut;
                self.warn_closed(conn, "invalid request length");
                break Progress::Blocked;
            };
            if input.len() < 4 + length {
                break Progress::NeedsBytes;
            }
            if count >= room || self.groups.are_full(self.options.group_txns_max) {
                break Progress::Blocked;
            }
            input.advance(4);
            let frame = input.split_to(length).freeze();
            let group = &mut self.groups.gathered;
            let (before, changes) = (group.output.effects.len(), group.output.txns.len());
            group.bytes += length;
            self.core.frame(conn, &frame, now, &mut group.output);
            if changes == 0 && !group.output.txns.is_empty() {
                if count > 0 {
                    group.requests.push(Requests { conn, count, at: now.monotonic });
                    connection.outstanding += count;
                    room -= mem::take(&mut count);
                }
                group.free = (before, group.requests.len());
            }
            count += 1;
            let mut closed = false;
            for effect in group.output.effects.get(before..).unwrap_or_default() {
                match effect {
                    Effect::Send { frame, .. } => group.bytes += frame.len(),
                    Effect::Close { conn: other } => closed |= *other == conn,
                }
            }
            if closed {
                connection.phase = Phase::Leaving;
                break Progress::Blocked;
            }
            executed += length;
            if executed >= FIRST_BYTES && self.groups.leave_disk_idle() {
                break Progress::Blocked;
            }
            if self.clock.now().since(now.monotonic) >= TURN {
                break Progress::Blocked;
            }
        };
        if count > 0 {
            if let Some(connection) = self.by_id.get_mut(&conn) {
                connection.greeted = true;
                connection.outstanding += count;
            }
            self.groups.gathered.requests.push(Requests { conn, count, at: now.monotonic });
            self.settle();
        }
        progress
    }

    /// Returns whether further transactions may wait for the disk.
    pub(super) fn has_room(&self) -> bool {
        !self.groups.are_full(self.options.group_txns_max)
    }

    /// Executes a write from this process, or drops it if its session has no connection.
    pub(super) fn execute_local(&mut self, write: LocalWrite) {
        let (now, bytes) = (self.now(), write.bytes());
        let group = &mut self.groups.gathered;
        if let Some(result) = self.core.multi(write.session, write.ops, now, &mut group.output) {
            group.bytes += bytes;
            group.local_replies.push((write.reply, result));
            self.settle();
        }
    }

    /// Executes the effects that depend on no unwritten transaction, and notifies the disk task if there are transactions to
    /// write. That task runs only after all connections that are ready, so that one sync covers the transactions of all of them.
    fn settle(&mut self) {
        if let Some(group) = self.groups.settle() {
            self.release(group);
        }
        if self.groups.has_changes() {
            self.commit.notify_one();
        }
    }

    /// Returns whether there are transactions to write although the disk is idle.
    pub(super) fn leaves_disk_idle(&self) -> bool {
        self.groups.leave_disk_idle()
    }

    /// Returns the transactions to write next, if there are any. If a snapshot is due, also returns an image of the state
    /// after these transactions.
    pub(super) fn commit(&mut self) -> Option<(Vec<Txn>, Option<Image>)> {
        let txns = self.groups.hand_over()?;
        let image = mem::take(&mut self.snapshot_wanted).then(|| self.core.state().image());
        self.snapshots += u64::from(image.is_some());
        Some((txns, image))
    }

    /// Executes the effects that waited for the oldest `groups` groups of transactions, which are on disk now.
    pub(super) fn synced(&mut self, groups: usize, txns: Vec<Txn>, snapshot_due: bool) {
        self.snapshot_wanted |= snapshot_due;
        self.synced_zxid = txns.last().map_or(self.synced_zxid, |txn| txn.zxid);
        for _ in 0..groups {
            if let Some(group) = self.groups.synced() {
                self.release(group);
            }
        }
        self.groups.recycle_changes(txns);
        self.settle();
    }

    /// Returns whether no transaction waits for the disk.
    pub(super) fn is_settled(&self) -> bool {
        self.groups.are_settled()
    }

    /// Returns the time of the next session expiry or container deletion. Both wait for the end of the grace period that
    /// follows a stall of the server.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let due = self.core.next_deadline()?;
        Some(self.expiry_grace.ends_at().map_or(due, |until| until.max(due)))
    }

    /// Expires sessions and deletes empty containers when they are due, except in the grace period after a stall of the
    /// server. Sessions whose connections wait for the disk are extended, because pings of their clients are not read.
    pub(super) fn tick(&mut self) {
        let now = self.now();
        let waiting_for_disk = self.waiting_for_disk.iter();
        let unread = self.by_id.iter().filter(|(_, connection)| connection.waits_for_the_disk(&self.options));
        for conn in waiting_for_disk.chain(unread.map(|(conn, _)| conn)) {
            self.core.held_back(*conn, now);
        }
        if !self.expiry_grace.may_expire(now.monotonic, self.options.core.tick) {
            return;
        }
        let group = &mut self.groups.gathered;
        let (before, changes) = (group.output.effects.len(), group.output.txns.len());
        self.core.tick(now, &mut group.output);
        if changes == 0 && !group.output.txns.is_empty() {
            group.free = (before, group.requests.len());
        }
        self.settle();
    }

    fn release(&mut self, mut group: Group) {
        let now = self.clock.now();
        for (sender, reply) in group.local_replies.drain(..) {
            // The caller may have stopped waiting.
            let _ = sender.send(reply);
        }
        for requests in group.requests.drain(..) {
            let latency = now.since(requests.at);
            if let Some(connection) = self.by_id.get_mut(&requests.conn) {
                connection.outstanding -= requests.count;
                connection.wake();
                for _ in 0..requests.count {
                    self.core.record_latency(requests.conn, latency);
                }
            }
        }
        let mut effects = group.output.effects.drain(..).peekable();
        while let Some(effect) = effects.next() {
            let conn = effect.conn();
            // The connection may have closed since.
            let Some(connection) = self.by_id.get_mut(&conn) else { continue };
            let before = connection.outbox.len();
            connection.apply(effect);
            while let Some(effect) = effects.next_if(|effect| effect.conn() == conn) {
                connection.apply(effect);
            }
            self.buffered_bytes += connection.outbox.len() - before;
            let bytes = connection.outbox.len();
            if bytes > self.options.reply_bytes_max {
                connection.phase = Phase::Cut;
                if let Some(suppressed) = self.cut.due(now) {
                    let peer = connection.peer;
                    warn!(%peer, bytes, suppressed, "closed a connection: the client is not reading its responses");
                }
            }
            connection.wake();
            self.enforce_buffer_limit();
        }
        drop(effects);
        for conn in self.waiting_for_disk.drain(..) {
            if let Some(connection) = self.by_id.get_mut(&conn) {
                connection.wake();
            }
        }
        self.groups.recycle(group);
    }

    /// Writes unsent bytes as far as the socket accepts them. `progress` is the result of the connection's last
    /// [`execute`](Self::execute).
    pub(super) fn flush(
        &mut self,
        conn: ConnId,
        progress: Progress,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Flushed {
        let Some(connection) = self.by_id.get_mut(&conn) else { return Flushed::Ended };
        loop {
            if connection.phase == Phase::Cut {
                return Flushed::Ended;
            }
            if connection.outbox.is_empty() {
                return match connection.phase {
                    Phase::Open | Phase::Leaving => self.readable(conn, progress),
                    Phase::Closing | Phase::Cut => match Pin::new(&mut *stream).poll_shutdown(context) {
                        Poll::Ready(_) => Flushed::Ended,
                        Poll::Pending => Flushed::Waiting,
                    },
                };
            }
            match Pin::new(&mut *stream).poll_write(context, connection.outbox.waiting()) {
                Poll::Ready(Ok(0) | Err(_)) => return Flushed::Ended,
                Poll::Ready(Ok(written)) => {
                    connection.outbox.consume(written);
                    connection.stalled = None;
                    self.buffered_bytes -= written;
                }
                Poll::Pending => {
                    if connection.stalled.is_none() {
                        connection.stalled = Some(self.clock.now());
                    }
                    return self.readable(conn, progress);
                }
            }
        }
    }

    /// Returns whether limits allow the connection to be read. If not, its task is woken once they do.
    fn readable(&mut self, conn: ConnId, progress: Progress) -> Flushed {
        let Some(connection) = self.by_id.get(&conn) else { return Flushed::Ended };
        let within = connection.outbox.len() < self.options.reply_bytes_pause
            && !connection.waits_for_the_disk(&self.options);
        if connection.phase != Phase::Open || !self.reading || !within {
            return Flushed::Waiting;
        }
        // Four-letter words are served even while the disk is slow.
        let may_be_command = !connection.greeted && progress == Progress::NeedsBytes;
        if !self.has_room() && !may_be_command {
            self.waiting_for_disk.push(conn);
            return Flushed::Waiting;
        }
        Flushed::Readable
    }

    /// Closes connections that have sent no request within `handshake_timeout`, or accepted no bytes within
    /// `write_timeout`.
    pub(super) fn sweep(&mut self) {
        let now = self.clock.now();
        for connection in self.by_id.values_mut() {
            let silent = !connection.greeted
                && connection.phase == Phase::Open
                && now.since(connection.opened) >= self.options.handshake_timeout;
            let stalled =
                connection.stalled.is_some_and(|stalled| now.since(stalled) >= self.options.write_timeout);
            if silent || stalled {
                connection.phase = Phase::Cut;
                connection.wake();
                if let Some(suppressed) = self.cut.due(now) {
                    let peer = connection.peer;
                    let what = if silent {
                        "did not send a request in time"
                    } else {
                        "did not read its responses in time"
                    };
                    warn!(%peer, suppressed, "closed a connection: the client {what}");
                }
            }
        }
    }

    /// Stops reading from all connections. Requests already received are still executed, written and acknowledged.
    pub(super) fn stop_reading(&mut self) {
        self.reading = false;
    }

    /// Closes every connection once its client has received its replies.
    pub(super) fn close_all(&mut self) {
        for connection in self.by_id.values_mut() {
            if connection.phase != Phase::Cut {
                connection.phase = Phase::Closing;
            }
            connection.wake();
        }
    }

    fn run_command(&mut self, conn: ConnId, command: AdminCommand) {
        let response = admin_commands::respond(self, conn, command);
        let Some(connection) = self.by_id.get_mut(&conn) else { return };
        debug!(peer = %connection.peer, ?command, "responding to a four-letter word");
        connection.greeted = true;
        connection.phase = Phase::Closing;
        connection.outbox.push(response.as_bytes());
        self.buffered_bytes += response.len();
        self.core.count_packets(1, 0);
    }

    fn warn_closed(&mut self, conn: ConnId, why: &str) {
        if let Some(connection) = self.by_id.get(&conn)
            && let Some(suppressed) = self.cut.due(self.clock.now())
        {
            let peer = connection.peer;
            warn!(%peer, suppressed, "closed a connection: {why}");
        }
    }
}

/// Returns the current time in the form that the core takes.
pub(super) fn now(clock: &dyn Clock) -> Now {
    Now { monotonic: clock.now(), wall_ms: i64::try_from(clock.wall().0).unwrap_or(i64::MAX) }
}
