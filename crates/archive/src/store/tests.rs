use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::S3Settings;
use crate::testing::{CLUSTER, Fixture, NOW_MS, task_file};

async fn open(fixture: &Fixture) -> Store {
    let store = Store::new(&fixture.options.location);
    assert_eq!(store.manifest(CLUSTER).await, Ok(None));
    assert!(!fixture.root.exists(), "reading creates nothing");
    store.create_directory(CLUSTER, None).await.unwrap();
    store.put_manifest(CLUSTER, Bytes::from_static(b"{}")).await.unwrap();
    store.require_manifest(CLUSTER, "a");
    store
}

#[tokio::test]
async fn files_in_a_directory_are_private_and_immutable() {
    let fixture = Fixture::new();
    let (store, name) = (open(&fixture).await, task_file(CLUSTER, NOW_MS, false));
    assert_eq!(fs::metadata(&fixture.root).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(store.get(&name).await.unwrap_err().is_not_found());
    assert_eq!(store.put(&name, Bytes::from_static(b"first")).await, Ok(Put::Created));
    assert_eq!(store.put(&name, Bytes::from_static(b"second")).await, Ok(Put::Existed));
    assert_eq!(store.get_range(&name, 1..4).await.unwrap(), "irs");
    for range in [3..9, 7..9] {
        assert!(store.get_range(&name, range).await.unwrap_err().is_corrupt());
    }

    let day_ms = NOW_MS - NOW_MS % DAY_MS;
    fixture.plant(&format!("{name}\n.copy"), b"");
    fixture.plant(&format!("{CLUSTER}/tasks/notes/a"), b"");
    assert_eq!(store.days(CLUSTER, Stream::Tasks).await, Ok(vec![day_ms]));
    assert_eq!(
        store.list(CLUSTER, Stream::Tasks, day_ms, u64::MAX).await,
        Ok(vec![Stored { name, bytes: 5 }])
    );
    assert_eq!(store.list(CLUSTER, Stream::Tasks, NOW_MS + 1, u64::MAX).await, Ok(Vec::new()));
}

#[tokio::test]
async fn an_unmounted_directory_is_neither_empty_nor_created_again() {
    let fixture = Fixture::new();
    let (store, name) = (open(&fixture).await, task_file(CLUSTER, NOW_MS, false));
    fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
    assert!(store.put(&name, Bytes::new()).await.is_err());
    assert!(store.days(CLUSTER, Stream::Tasks).await.is_err());
    assert!(!store.get(&name).await.unwrap_err().is_not_found());
    assert!(!fixture.root.exists());
}

#[tokio::test]
async fn a_write_that_has_passed_its_check_does_not_use_the_mount_point() {
    let fixture = Fixture::new();
    let store = open(&fixture).await;
    fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
    fs::create_dir(&fixture.root).unwrap();

    for cluster in [CLUSTER, ClusterId::from_u128(0xc0)] {
        let path = task_file(cluster, NOW_MS, false).to_string();
        assert!(store.write(&path, Bytes::new(), PutMode::Create).await.is_err());
    }
    // With a manifest, the mount point would be mistaken for the archive.
    assert!(store.put_manifest(CLUSTER, Bytes::from_static(b"{}")).await.is_err());
    assert_eq!(fs::read_dir(&fixture.root).unwrap().count(), 0);
}

#[tokio::test]
async fn the_directory_of_a_predecessor_is_created_when_needed() {
    let fixture = Fixture::new();
    let (store, name) = (open(&fixture).await, task_file(ClusterId::from_u128(0xc0), NOW_MS, false));
    assert_eq!(store.put(&name, Bytes::new()).await, Ok(Put::Created));
}

/// Responds to one request with each status and error code, and returns the heads of the requests.
fn serve(listener: &TcpListener, responses: &[(u16, &str)]) -> Vec<String> {
    let answer = |(status, code): &(u16, &str)| {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
        let body =
            if code.is_empty() { String::new() } else { format!("<Error><Code>{code}</Code></Error>") };
        let headers = format!("connection: close\r\netag: \"e\"\r\ncontent-length: {}", body.len());
        write!(stream.get_mut(), "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").unwrap();
        head
    };
    responses.iter().map(answer).collect()
}

#[tokio::test]
async fn the_responses_of_a_bucket_are_interpreted() {
    let (fixture, listener) = (Fixture::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let key = |id: &str| {
        fixture.plant("key", format!("aws_access_key_id={id}\naws_secret_access_key=s").as_bytes())
    };
    let settings = S3Settings {
        endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
        credentials_file: Some(key("OLD")),
        ..S3Settings::default()
    };
    let store = Store::new(&Location::parse("s3://logs/taskd", settings).unwrap());
    let responses = [
        [(400, "ExpiredToken")].as_slice(),
        &[(404, "NoSuchKey")],
        &[(404, "NoSuchBucket")],
        &[(412, "PreconditionFailed"), (200, "")],
        &[(409, "ConditionalRequestConflict"), (404, "")],
        &[(400, "NotImplemented"), (404, ""), (200, "")],
    ]
    .concat();
    let server = std::thread::spawn(move || serve(&listener, &responses));

    let error = store.manifest(CLUSTER).await.unwrap_err().to_string();
    assert_eq!(error, format!("cannot read {CLUSTER}/cluster.json: HTTP 400 Bad Request: ExpiredToken"));
    key("NEW");
    assert_eq!(store.manifest(CLUSTER).await, Ok(None));
    assert!(store.manifest(CLUSTER).await.is_err(), "a missing bucket is not an empty archive");
    let name = task_file(CLUSTER, NOW_MS, false);
    for expected in [Some(Put::Existed), None, Some(Put::Created)] {
        assert_eq!(store.put(&name, Bytes::from_static(b"x")).await.ok(), expected);
    }

    let heads = server.join().unwrap();
    assert!(heads[0].contains("Credential=OLD/") && heads[1].contains("Credential=NEW/"), "{heads:?}");
    assert!(heads[3].starts_with(&format!("PUT /logs/taskd/{name} ")), "{}", heads[3]);
    assert_eq!([3, 9].map(|index| heads[index].contains("if-none-match: *")), [true, false]);
}

#[test]
fn the_region_defaults_to_that_of_the_environment() {
    let rows = [
        (Some("auto"), "eu-west-1", "", Some("auto")),
        (None, "eu-west-1", "ap-south-1", Some("eu-west-1")),
        (None, "", "ap-south-1", Some("ap-south-1")),
        (None, "", "", Some("us-east-1")),
        (None, "eu west/1", "", None),
    ];
    for (configured, region, default, expected) in rows {
        let variable = |name: &str| Some(if name == "AWS_REGION" { region } else { default }.to_owned());
        assert_eq!(s3::region(configured, variable).ok().as_deref(), expected);
    }
}
