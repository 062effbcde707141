//! Tests of running archives, with a fake dispatcher and direct calls between the nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::UNIX_EPOCH;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::value::{
    Inventory, PART_BYTES, Part, Reference, StoredValue, Sweep, Upload, ValueId, ValuesStatus,
};
use proto::{ClusterId, Epoch};

use super::sharing::PROBE_EPOCH;
use crate::layout::{self, Role, ValueFile};
use crate::testing::{CLUSTER, Fixture, until};
use crate::{Archive, Handle, Location, Running, Term, ValueSources, Values, Witnesses};

const EARLIER: ClusterId = ClusterId::from_u128(0xc0);
const EPOCH: Epoch = Epoch(5);

#[derive(Debug, Default)]
struct State {
    is_leader: bool,
    /// The storage of each witness, or `None` if it has no archive. The index is its address.
    witnesses: Vec<Option<Values>>,
    inventory: Option<Inventory>,
    due: Sweep,
    done: Sweep,
}

#[derive(Clone, Debug, Default)]
struct Fake(Arc<Mutex<State>>);

impl Fake {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl ValueSources for Fake {
    fn term(&self) -> Option<Box<dyn Term>> {
        self.state().is_leader.then(|| Box::new(self.clone()) as Box<dyn Term>)
    }

    fn witnesses(&self) -> Option<Witnesses> {
        let state = self.state();
        let node = |index: usize| (format!("w{index}").parse().unwrap(), index.to_string());
        let nodes = (0..state.witnesses.len()).map(node).collect();
        Some(Witnesses { epoch: EPOCH, is_leader: state.is_leader, nodes })
    }

    fn read_at(&self, address: String, reference: Reference) -> BoxFuture<'_, Result<(), ApiError>> {
        let values = self.state().witnesses[address.parse::<usize>().unwrap()].clone();
        async move { values.ok_or_else(proto::value::no_storage)?.read(&reference, 0).await.map(drop) }
            .boxed()
    }
}

impl Term for Fake {
    fn epoch(&self) -> Epoch {
        EPOCH
    }

    fn begin_inventory(&self) -> BoxFuture<'_, Result<u64, ApiError>> {
        ready(Ok(1)).boxed()
    }

    fn finish_inventory(&self, inventory: Inventory) -> BoxFuture<'_, Result<(), ApiError>> {
        self.state().inventory = Some(inventory);
        ready(Ok(())).boxed()
    }

    fn next_sweep(&self, _: Option<u64>) -> BoxFuture<'_, Result<Sweep, ApiError>> {
        ready(Ok(std::mem::take(&mut self.state().due))).boxed()
    }

    fn swept(&self, done: Sweep) -> BoxFuture<'_, Result<(), ApiError>> {
        self.state().done = done;
        ready(Ok(())).boxed()
    }

    fn status(&self) -> BoxFuture<'_, Result<Option<ValuesStatus>, ApiError>> {
        ready(Ok(Some(ValuesStatus::default()))).boxed()
    }
}

struct Node {
    _archive: Archive<Running>,
    handle: Handle,
    fake: Fake,
    fixture: Fixture,
}

impl Node {
    fn start(mut fixture: Fixture) -> Self {
        let fake = Fake::default();
        fake.state().is_leader = !fixture.fake.supply().is_follower;
        fixture.options.value_sources = Arc::new(fake.clone());
        let archive = Archive::new(fixture.options.clone()).start();
        Self { handle: archive.handle(), _archive: archive, fake, fixture }
    }

    /// Starts a follower of this node whose archive is the directory `root`, or else a copy of this node's.
    fn follower(&self, root: Option<&Path>) -> Self {
        let mut fixture = Fixture::new();
        fixture.fake.supply().is_follower = true;
        fixture.fake.supply().leader_archive = Some(self.handle.status());
        match root {
            Some(root) => fixture.options.location = Location::directory(root),
            None => {
                let manifest = layout::manifest(CLUSTER);
                fixture.plant(&manifest, &fs::read(self.fixture.root.join(&manifest)).unwrap());
            }
        }
        let follower = Self::start(fixture);
        follower.fake.state().witnesses = vec![Some(self.values().clone())];
        follower
    }

    fn values(&self) -> &Values {
        self.handle.values()
    }

    async fn write(&self, reference: &Reference, index: u32, content: &[u8]) -> Result<(), ApiError> {
        let upload = Upload { id: reference.id, bytes: reference.bytes };
        self.values().write(upload, index, Part(content.to_vec())).await
    }

    fn path(&self, id: ValueId, role: Role) -> PathBuf {
        self.fixture.root.join(ValueFile { id, role }.path())
    }

    /// Checks that a read fails temporarily with this message.
    async fn cannot_read(&self, reference: &Reference, message: &str) {
        let error = self.values().read(reference, 0).await.unwrap_err();
        assert!(error.kind == ApiErrorKind::Unknown && error.message.contains(message), "{error:?}");
    }

    async fn has_lost(&self, reference: &Reference) {
        let error = self.values().read(reference, 0).await.unwrap_err();
        assert_eq!(error.code, Some(ApiErrorCode::LostValue), "{error:?}");
    }
}

fn id(cluster: ClusterId, epoch: u64, number: u128) -> ValueId {
    ValueId { cluster, epoch: Epoch(epoch), random: 0xabcd_ef01 << 96 | number }
}

fn reference(cluster: ClusterId, bytes: u64) -> Reference {
    Reference::new(id(cluster, EPOCH.0, 1), bytes, [0; 32], b"")
}

#[tokio::test]
async fn parts_are_checked_and_never_overwritten() {
    let node = Node::start(Fixture::new());
    let value = reference(CLUSTER, PART_BYTES + 3);
    for (index, content) in [(0, "abc"), (1, "ab"), (1, "abcd"), (2, "abc")] {
        let error = node.write(&value, index, content.as_bytes()).await.unwrap_err();
        assert_eq!(error.kind, ApiErrorKind::Invalid, "{error}");
    }
    node.write(&value, 1, b"abc").await.unwrap();
    node.write(&value, 1, b"xyz").await.unwrap();
    assert_eq!(node.values().read(&value, 1).await.unwrap().0, b"abc");
    assert_eq!(node.values().first_missing_part(&value).await, Ok(Some(0)));
    node.write(&value, 0, &vec![7; PART_BYTES as usize]).await.unwrap();
    assert_eq!(node.values().first_missing_part(&value).await, Ok(None));

    for length in [5, PART_BYTES + 1] {
        fs::File::create(node.path(value.id, Role::Part(0))).unwrap().set_len(length).unwrap();
        assert_eq!(node.values().first_missing_part(&value).await, Ok(Some(0)));
        node.has_lost(&value).await;
    }
}

#[tokio::test]
async fn a_hanging_read_releases_its_caller() {
    let node = Node::start(Fixture::new());
    let value = reference(CLUSTER, 1);
    node.write(&value, 0, b"a").await.unwrap();
    // Opening a FIFO blocks until it has a writer.
    let path = node.path(value.id, Role::Part(0));
    fs::remove_file(&path).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    let first = node.values().read(&value, 0).await;
    let second = node.values().read(&value, 0).now_or_never();
    drop(fs::File::options().read(true).write(true).open(&path).unwrap());
    for error in [first.unwrap_err(), second.unwrap().unwrap_err()] {
        assert!(
            error.kind == ApiErrorKind::Unknown && error.message.contains("has not responded"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn an_unmounted_volume_loses_no_value_and_errors_name_none() {
    let node = Node::start(Fixture::new());
    let value = reference(CLUSTER, 1);
    node.write(&value, 0, b"a").await.unwrap();
    let root = &node.fixture.root;
    let away = root.with_extension("away");
    fs::rename(root, &away).unwrap();
    fs::create_dir(root).unwrap();
    let errors =
        [node.values().read(&value, 0).await.unwrap_err(), node.write(&value, 0, b"a").await.unwrap_err()];
    for error in errors {
        assert_eq!(error.kind, ApiErrorKind::Unknown, "{error}");
        assert!(error.message.contains("/values: ") && !error.message.contains("abcdef01"), "{error}");
    }
    // This fails unless the directory is still empty.
    fs::rename(&away, root).unwrap();
    assert_eq!(node.values().read(&value, 0).await.unwrap().0, b"a");
}

#[tokio::test]
async fn only_the_values_of_predecessors_are_readable() {
    let fixture = Fixture::new();
    fixture.fake.supply().predecessors = vec![EARLIER];
    let node = Node::start(fixture);
    let inherited = reference(EARLIER, 1);
    node.cannot_read(&inherited, "copy its files").await;
    let foreign = reference(ClusterId::from_u128(0xff), 1);
    for value in [&inherited, &foreign] {
        node.fixture.plant(&ValueFile::part(value.id, 0).path(), b"a");
    }
    assert_eq!(node.values().read(&inherited, 0).await.unwrap().0, b"a");
    node.has_lost(&foreign).await;

    fs::remove_file(node.path(inherited.id, Role::Part(0))).unwrap();
    node.handle.adopt(EARLIER).await.unwrap();
    node.has_lost(&inherited).await;
}

#[tokio::test]
async fn a_new_leader_lists_no_values_before_it_knows_its_predecessors() {
    let mut fixture = Fixture::new();
    // A private archive is opened before the node leads.
    fixture.root = fixture.options.data_dir.join("archive");
    fixture.options.location = Location::directory(&fixture.root);
    fixture.fake.supply().is_follower = true;
    fixture.fake.supply().predecessors = vec![EARLIER];
    let inherited = id(EARLIER, 1, 1);
    fixture.plant(&ValueFile::part(inherited, 0).path(), b"a");
    let node = Node::start(fixture);
    until("the archive is open", || node.values().shared.storage.verified().is_some()).await;

    node.fixture.fake.supply().is_follower = false;
    node.fake.state().is_leader = true;
    node.values().take_inventory().await.unwrap();
    let listed = node.fake.state().inventory.take().unwrap().values;
    assert_eq!(listed, [StoredValue { id: inherited, bytes: 1, released_ms: None }]);
}

#[tokio::test]
async fn a_copy_of_the_archive_is_not_shared_storage() {
    let leader = Node::start(Fixture::new());
    let value = reference(CLUSTER, 1);
    leader.write(&value, 0, b"a").await.unwrap();
    let copy = leader.follower(None);
    copy.cannot_read(&value, "the leader cannot read the files").await;
    assert!(copy.write(&value, 0, b"a").await.unwrap_err().message.contains("archive.url"));
    assert!(copy.handle.status().is_unshared);

    leader.fake.state().witnesses = vec![None];
    assert_eq!(leader.values().check_writable().await, Err(proto::value::no_storage()));
    assert!(!leader.handle.status().is_unshared);
    leader.fake.state().witnesses = vec![None, Some(copy.values().clone())];
    assert!(leader.values().check_writable().await.unwrap_err().message.contains("no other node can read"));
    assert!(leader.handle.status().is_unshared);
    fs::remove_file(leader.path(value.id, Role::Part(0))).unwrap();
    leader.cannot_read(&value, "no other node can read").await;

    let sharing = leader.follower(Some(&leader.fixture.root));
    leader.fake.state().witnesses.push(Some(sharing.values().clone()));
    leader.values().check_writable().await.unwrap();
    assert!(!leader.handle.status().is_unshared);
    sharing.has_lost(&value).await;
    sharing.write(&value, 0, b"a").await.unwrap();
    assert_eq!(leader.values().read(&value, 0).await.unwrap().0, b"a");
}

#[tokio::test]
async fn a_sweep_changes_only_the_values_that_its_leader_owns() {
    let fixture = Fixture::new();
    fixture.fake.supply().predecessors = vec![EARLIER];
    let [old, released, later, inherited] =
        [id(CLUSTER, 1, 1), id(CLUSTER, 5, 2), id(CLUSTER, 6, 3), id(EARLIER, 9, 4)];
    for id in [old, released, later, inherited] {
        fixture.plant(&ValueFile::part(id, 0).path(), b"ab");
        fixture.plant(&ValueFile::part(id, 1).path(), b"c");
    }
    let marker = fixture.plant(&ValueFile { id: old, role: Role::Released(3) }.path(), b"");
    let node = Node::start(fixture);
    let sweep = async |due: Sweep| {
        node.fake.state().done = Sweep::default();
        node.fake.state().due = due;
        node.values().take_inventory().await.unwrap();
        until("the sweep is done", || node.fake.state().done != Sweep::default()).await;
        node.values().take_inventory().await.unwrap();
        let state = node.fake.state();
        (state.done.clone(), state.inventory.clone().unwrap())
    };
    let stored = |id, released_ms| StoredValue { id, bytes: 3, released_ms };

    let release = vec![(released, 8), (later, 8), (inherited, 8)];
    let (done, inventory) = sweep(Sweep { release, delete: vec![old, later, inherited] }).await;
    assert_eq!(done, Sweep { release: vec![(released, 8)], delete: vec![old] });
    assert_eq!(inventory.owned, [CLUSTER]);
    assert_eq!(inventory.values, [stored(inherited, None), stored(released, Some(8)), stored(later, None)]);
    assert!(!marker.exists());

    node.handle.adopt(EARLIER).await.unwrap();
    // A pass from before the adoption may still be running, and the fake offers each sweep only once.
    node.values().take_inventory().await.unwrap();
    let (done, inventory) = sweep(Sweep { release: Vec::new(), delete: vec![inherited] }).await;
    assert_eq!(done.delete, [inherited]);
    assert_eq!((inventory.owned, inventory.values.len()), (vec![EARLIER, CLUSTER], 2));
}

#[tokio::test]
async fn stale_temporary_files_probes_and_empty_shards_are_removed() {
    let fixture = Fixture::new();
    let part = ValueFile::part(id(CLUSTER, 1, 1), 0).path();
    let probe = |number| ValueFile::part(id(CLUSTER, PROBE_EPOCH.0, number), 0).path();
    let empty = fixture.root.join(format!("{CLUSTER}/values/07"));
    fs::create_dir_all(&empty).unwrap();
    let stale = [fixture.plant(&format!("{part}#1"), b""), fixture.plant(&probe(1), b""), empty];
    let foreign = fixture.plant(&format!("{part}.bak"), b"");
    for path in stale.iter().chain([&foreign]) {
        fs::File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    let kept = [fixture.plant(&format!("{part}#2"), b""), fixture.plant(&probe(2), b""), foreign];
    let node = Node::start(fixture);
    until("the stale files are removed", || !stale.iter().any(|path| path.exists())).await;
    assert!(kept.iter().all(|path| path.exists()));
    assert_eq!(node.fake.state().inventory.as_ref().unwrap().values, []);
}

#[tokio::test]
async fn a_replaced_mount_is_detected_after_a_write_and_its_repair_causes_a_listing() {
    let leader = Node::start(Fixture::new());
    leader.values().check_writable().await.unwrap();
    let copy = leader.follower(None);
    let sharing = leader.follower(Some(&leader.fixture.root));
    leader.fake.state().witnesses = vec![Some(sharing.values().clone())];
    leader.write(&reference(CLUSTER, 1), 0, b"a").await.unwrap();
    // The witness keeps its name and address.
    leader.fake.state().witnesses = vec![Some(copy.values().clone())];
    until("the copy is detected", || leader.handle.status().is_unshared).await;

    leader.fake.state().inventory = None;
    leader.fake.state().witnesses = vec![Some(sharing.values().clone())];
    leader.values().check_writable().await.unwrap();
    until("the storage is listed again", || leader.fake.state().inventory.is_some()).await;
}

#[tokio::test]
async fn only_operators_are_advised_to_abandon_an_unmounted_archive() {
    let first = Node::start(Fixture::new());
    first.values().check_writable().await.unwrap();
    let Node { _archive: archive, fixture, .. } = first;
    drop(archive);
    fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
    fs::create_dir(&fixture.root).unwrap();
    let node = Node::start(fixture);
    let error = node.values().check_writable().await.unwrap_err();
    assert!(error.message.ends_with("archive; see taskd cluster status"), "{error}");
    assert!(node.handle.status().error.unwrap().contains("without its history and its large values"));
}
