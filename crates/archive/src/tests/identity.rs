//! Nodes use only the archive that the cluster has recorded.

use super::bucket::Bucket;
use super::*;

const STRAY: &[u8] = br#"{"format": 1, "id": "00000000000000000000000000000bad"}"#;

/// Turns the fixture into a new node on which the volume is not mounted.
fn unmount(fixture: &Fixture) {
    fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
    fs::remove_file(fixture.options.data_dir.join("archive-seen")).unwrap();
}

async fn update(context: &Context) -> bool {
    manifest::update(context, CLUSTER, &|_| ()).await.is_ok()
}

#[tokio::test]
async fn a_leader_waits_for_the_volume_even_after_an_upgrade_or_a_restore() {
    for (is_upgraded, is_restored) in [(false, false), (true, false), (false, true), (true, true)] {
        let fixture = Fixture::new();
        let first = open(&fixture).await.status().id;
        fixture.fake.supply().has_archived = true;
        fixture.clock.advance(Duration::from_secs(1));
        if is_upgraded {
            fixture.fake.supply().identities.clear();
        }
        if is_restored {
            fixture.fake.supply().cluster = Some(ClusterId::from_u128(2));
            fixture.fake.supply().predecessors = vec![CLUSTER];
        }
        unmount(&fixture);
        assert!(try_open(&fixture).await.1.unwrap_err().contains("taskd archive adopt"));
        assert!(!fixture.root.exists());

        fs::rename(fixture.root.with_extension("away"), &fixture.root).unwrap();
        let id = open(&fixture).await.status().id;
        assert_eq!(id != first, is_restored);
        assert_eq!(fixture.fake.supply().identities[0].id, id);
    }
}

#[tokio::test]
async fn an_unmount_after_the_checks_leaves_the_mount_point_empty() {
    for is_restored in [false, true] {
        let fixture = Fixture::new();
        let leader = open(&fixture).await;
        let cluster = if is_restored { ClusterId::from_u128(2) } else { CLUSTER };
        let away = fixture.root.with_extension("away");
        let unmount_before_the_write = |manifest: &mut manifest::Manifest| {
            manifest.cleaned_ms += 1;
            fs::rename(&fixture.root, &away).unwrap();
            fs::create_dir(&fixture.root).unwrap();
        };
        assert!(manifest::update(&leader, cluster, &unmount_before_the_write).await.is_err());
        assert_eq!(fs::read_dir(&fixture.root).unwrap().count(), 0);

        fs::rename(&away, &fixture.root).unwrap();
        assert_eq!(manifest::update(&leader, cluster, &|_| ()).await, Ok(true));
        assert!(fixture.root.join(layout::manifest(cluster)).exists());
    }
}

#[tokio::test]
async fn a_private_archive_that_disappears_is_not_recorded_as_local() {
    let mut fixture = Fixture::new();
    fixture.root = fixture.options.data_dir.join("archive");
    fixture.options.location = Location::directory(&fixture.root);
    let node = open(&fixture).await;
    let unmount_after_the_read = |_: &mut manifest::Manifest| {
        fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
        fs::create_dir(&fixture.root).unwrap();
    };
    let error = manifest::update(&node, CLUSTER, &unmount_after_the_read).await.unwrap_err();
    assert!(error.to_string().contains(fixture.root.to_str().unwrap()), "{error}");
}

#[tokio::test]
async fn a_marker_that_could_not_be_written_is_written_later() {
    let fixture = Fixture::new();
    let marker = fixture.options.data_dir.join("archive-seen");
    fs::create_dir(marker.with_extension("tmp")).unwrap();
    let node = open(&fixture).await;
    assert!(!marker.exists());

    fs::remove_dir(marker.with_extension("tmp")).unwrap();
    assert!(update(&node).await);
    assert!(marker.exists());
}

#[tokio::test]
async fn a_restored_cluster_rejects_another_archive_of_its_predecessor() {
    let fixture = Fixture::new();
    open(&fixture).await;
    fixture.fake.supply().cluster = Some(ClusterId::from_u128(2));
    fixture.fake.supply().predecessors = vec![CLUSTER];
    unmount(&fixture);
    fixture.plant(&layout::manifest(CLUSTER), STRAY);
    let (leader, opened) = try_open(&fixture).await;
    assert!(opened.unwrap_err().contains("bad instead of the snapshot's archive"));
    assert_eq!(fs::read_dir(&fixture.root).unwrap().count(), 1);

    manifest::adopt(&leader, ClusterId::from_u128(2)).await.unwrap();
    assert!(leader.current_lineage().unwrap().readable().contains(&CLUSTER));
}

#[tokio::test]
async fn an_archive_under_the_mount_point_is_not_written_until_it_is_adopted() {
    let fixture = Fixture::new();
    let leader = open(&fixture).await;
    let status = leader.status();
    unmount(&fixture);
    fixture.plant(&layout::manifest(CLUSTER), STRAY);
    fixture.fake.supply().pieces = vec![piece(1, 0, b"a", true)];
    assert!(OutputUploader::default().drain(&leader, CLUSTER).await.is_err());
    assert!(fixture.lines(Stream::Output).is_empty());
    assert!(!update(&leader).await);

    fixture.fake.supply().is_follower = true;
    let follower = open(&fixture).await;
    assert_eq!(follower.cluster(), None, "no leader has confirmed the ID");
    fixture.fake.supply().leader_archive = Some(status);
    assert!(!update(&follower).await);

    fixture.fake.supply().is_follower = false;
    manifest::adopt(&leader, CLUSTER).await.unwrap();
    let status = leader.status();
    fixture.fake.supply().leader_archive = Some(status);
    assert!(update(&leader).await && update(&follower).await);
    assert_eq!([leader.cluster(), follower.cluster()], [Some(CLUSTER); 2]);
}

#[tokio::test]
async fn both_locations_are_protected_during_a_change_of_the_url() {
    let mut fixture = Fixture::new();
    let roots = [fixture.root.clone(), fixture.root.with_file_name("new")];
    for is_mounted in [true, true, false] {
        for root in &roots {
            (fixture.root, fixture.options.location) = (root.clone(), Location::directory(root));
            fixture.clock.advance(Duration::from_secs(1));
            if !is_mounted {
                fs::rename(root, root.with_extension("away")).unwrap();
            }
            assert_eq!(try_open(&fixture).await.1.is_ok(), is_mounted);
            fixture.fake.supply().has_archived = true;
        }
    }
}

#[tokio::test]
async fn a_bucket_gets_its_manifest_back_unless_it_was_emptied() {
    let (bucket, fixture) = Bucket::start();
    let context = open(&fixture).await;
    fixture.fake.offer(NOW_MS, vec![finished(1, Failed, NOW_MS)], None);
    tasks::flush(&context, CLUSTER).await.unwrap();
    bucket.state().objects.remove(&layout::manifest(CLUSTER));
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(open(&fixture).await.status().id, context.status().id);

    bucket.state().objects.clear();
    fixture.fake.offer(NOW_MS + 1, vec![finished(2, Failed, NOW_MS)], None);
    assert!(tasks::flush(&context, CLUSTER).await.is_err());
    assert!(bucket.state().objects.is_empty());
    manifest::adopt(&context, CLUSTER).await.unwrap();
    tasks::flush(&context, CLUSTER).await.unwrap();
    assert_eq!(bucket.column("tasks", "finished_ms"), [NOW_MS]);
}
