//! A store on a small volume that other writers share.

use bytes::Bytes;

use super::super::{RESERVE, SnapshotJob, Space};
use super::*;
use crate::state::Caller;
use crate::wire::{Acl, Create, Request};

const VOLUME_BYTES: u64 = 512 * 1024;
const ZNODE_BYTES: usize = 2 * 1024;

/// Drives a store as the server's log thread does. A snapshot lasts for three writes.
struct Fixture {
    disk: FakeDisk,
    store: Store,
    state: State,
    job: Option<(SnapshotJob, u32)>,
    znodes: u32,
    promises: Vec<Promise>,
}

impl Fixture {
    fn on(disk: FakeDisk) -> Self {
        let options = Options { snapshot_every_bytes: VOLUME_BYTES / 10, ..Options::default() };
        let (mut store, state) = Store::open_on(Arc::new(disk.clone()), None, options).unwrap();
        store.manage_space(state.image_bytes());
        Self { disk, store, state, job: None, znodes: 0, promises: Vec::new() }
    }

    fn new() -> Self {
        let mut fixture = Self::on(FakeDisk::default().sized(VOLUME_BYTES));
        let txn = fixture.state.create_session(1, 4_000, [0; 16], 0).txn;
        fixture.store.append(&[txn]).unwrap();
        fixture
    }

    fn space(&self) -> Space {
        self.store.space().unwrap()
    }

    fn write(&mut self, request: Request) {
        let written = self.state.write(&Caller { session: 1, ids: &[], cxid: 0, time_ms: 0 }, request);
        written.result.unwrap();
        self.store.append(&[written.txn]).unwrap();
        self.store.sync().unwrap();
        self.promises.push(Promise { ops: self.disk.op_count(), zxid: self.state.last_zxid() });
        self.store.manage_space(self.state.image_bytes());
        if self.store.snapshot_due() {
            self.job = self.store.begin_snapshot(self.state.image()).unwrap().map(|job| (job, 3));
        }
        match self.job.take() {
            Some((job, left)) if left > 0 && !self.store.outruns_snapshot() => {
                self.job = Some((job, left - 1))
            }
            Some((job, _)) => self.store.finished_snapshot(&job.run()),
            None => {}
        }
    }

    /// Adds znodes for as long as the state stays within `bytes`.
    fn grow_to(&mut self, bytes: u64) {
        while self.state.image_bytes() + ZNODE_BYTES as u64 + 100 <= bytes {
            self.znodes += 1;
            let (path, data) = (format!("/{}", self.znodes), Some(Bytes::from(vec![1; ZNODE_BYTES])));
            self.write(Request::Create(Create { path, data, acl: Acl::open(), flags: 0 }));
        }
    }

    /// Writes `bytes` to the log without changing the size of the state.
    fn churn(&mut self, bytes: u64) {
        for _ in 0..bytes / ZNODE_BYTES as u64 {
            let data = Some(Bytes::from(vec![2; ZNODE_BYTES]));
            self.write(Request::SetData { path: "/1".to_owned(), data, version: -1 });
        }
    }

    fn snapshots(&self) -> Vec<i64> {
        self.disk.now().names.keys().filter_map(|name| snapshot::zxid_of(name)).collect()
    }
}

#[test]
fn the_largest_allowed_state_never_fills_the_volume() {
    let mut fixture = Fixture::new();
    let space = fixture.space();
    assert!(space.data_bytes_max > VOLUME_BYTES * 2 / 5, "{space:?}");
    fixture.grow_to(space.data_bytes_max);
    for _ in 0..20 {
        fixture.churn(VOLUME_BYTES / 20);
        assert_eq!(fixture.space(), space);
    }
}

#[test]
fn snapshots_write_no_more_than_the_log() {
    let mut fixture = Fixture::on(FakeDisk::default().sized(VOLUME_BYTES * 8));
    fixture.store.append(&[fixture.state.create_session(1, 4_000, [0; 16], 0).txn]).unwrap();
    fixture.grow_to(VOLUME_BYTES / 2);
    let mut seen = std::collections::BTreeSet::from_iter(fixture.snapshots());
    let before = seen.len();
    for _ in 0..40 {
        fixture.churn(VOLUME_BYTES / 20);
        seen.extend(fixture.snapshots());
    }
    // The log has grown by four times the state.
    assert!((3..=5).contains(&(seen.len() - before)), "{seen:?}");
}

#[test]
fn the_store_continues_on_a_volume_that_others_have_filled() {
    let mut fixture = Fixture::new();
    fixture.grow_to(VOLUME_BYTES / 16);
    fixture.churn(VOLUME_BYTES / 2);
    assert_eq!(fixture.snapshots().len(), 3, "older snapshots are kept while there is space");
    let ample = fixture.space();
    for _ in 0..VOLUME_BYTES * 2 / ZNODE_BYTES as u64 {
        fixture.disk.fill();
        fixture.churn(ZNODE_BYTES as u64);
    }
    let space = fixture.space();
    assert!(space.is_full && space.data_bytes_max > fixture.state.image_bytes() / 4 * 5, "{space:?}");
    fixture.grow_to(space.data_bytes_max);
    fixture.churn(VOLUME_BYTES);
    assert_eq!(fixture.snapshots().len(), 1);

    fixture.disk.free();
    fixture.churn(5 * ZNODE_BYTES as u64);
    assert_eq!(fixture.space(), ample);
}

#[test]
fn deleting_data_on_a_volume_that_others_keep_full_does_not_lower_the_limit() {
    let mut fixture = Fixture::new();
    fixture.grow_to(VOLUME_BYTES / 8);
    fixture.disk.fill();
    fixture.churn(VOLUME_BYTES / 4);
    fixture.disk.fill();
    let before = fixture.space();
    for znode in 2..=fixture.znodes {
        fixture.write(Request::Delete { path: format!("/{znode}"), version: -1 });
        fixture.churn(VOLUME_BYTES / 32);
        fixture.disk.fill();
    }
    assert_eq!(fixture.space(), before);
}

#[test]
fn a_snapshot_that_does_not_fit_waits_for_space() {
    let mut fixture = Fixture::new();
    fixture.grow_to(VOLUME_BYTES / 3);
    let mut content = fixture.disk.now();
    content.names.remove(RESERVE);
    content.names.remove(snapshot::TEMPORARY);
    let disk = FakeDisk::with(content).sized(VOLUME_BYTES);
    disk.fill();
    let mut fixture = Fixture::on(disk.sized(VOLUME_BYTES + VOLUME_BYTES / 4));
    let before = fixture.snapshots();
    fixture.churn(VOLUME_BYTES / 8);
    assert!(fixture.space().is_full && fixture.snapshots() == before);

    fixture.disk.free();
    fixture.churn(5 * ZNODE_BYTES as u64);
    assert!(!fixture.space().is_full && fixture.snapshots().last() > before.last());
}

#[test]
fn the_predecessor_of_a_damaged_snapshot_is_not_pruned() {
    let (story, mut content) = busy(Story::new(31, 1300), false);
    let newest = content.names.keys().rfind(|name| snapshot::zxid_of(name).is_some()).unwrap().clone();
    content.file(&newest)[100] ^= 1;
    let disk = FakeDisk::with(content).sized(VOLUME_BYTES);
    disk.fill();
    assert!(Fixture::on(disk.clone()).space().is_full);
    recovers(&disk.now(), &story, 31, "after a start on a full volume");
}

#[test]
fn a_crash_while_space_is_freed_loses_nothing() {
    let mut fixture = Fixture::new();
    fixture.grow_to(VOLUME_BYTES / 64);
    fixture.churn(VOLUME_BYTES / 4);
    assert!(fixture.snapshots().len() > 1);
    let start = fixture.disk.op_count();
    while fixture.snapshots().len() > 1 {
        assert!(fixture.znodes < 50, "the older snapshots are retained");
        fixture.disk.fill();
        fixture.grow_to(fixture.state.image_bytes() + ZNODE_BYTES as u64 + 100);
    }
    fixture.disk.fill();
    fixture.churn(40 * ZNODE_BYTES as u64);
    let mut random = StdRng::seed_from_u64(1);
    let ops = fixture.disk.ops();
    let changes_names =
        |at: &usize| matches!(ops[*at], Op::Remove { .. } | Op::Rename { .. } | Op::Create { .. });
    for at in (start..ops.len()).filter(changes_names).map(|at| at + 1) {
        for mut cut in [Cut::None, Cut::Names, Cut::Any(&mut random)] {
            let content = fixture.disk.after_power_cut(at, &mut cut);
            let (_, state) = open(&FakeDisk::with(content)).unwrap_or_else(|error| panic!("{at}: {error}"));
            assert!(state.last_zxid() >= promised(&fixture.promises, at), "operation {at}");
        }
    }
}
