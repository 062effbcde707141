//! Transfers of large values, with a mock storage whose values consist of the letter `a`.

use proto::value::{self, PART_BYTES, Part, Reference, Upload, UploadStep, ValueId};
use proto::{ClusterId, Epoch};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use super::*;

const ID: ValueId = ValueId { cluster: ClusterId::from_u128(1), epoch: Epoch(1), random: 7 };
const PART: usize = PART_BYTES as usize;
const UPLOAD: &str = "POST /v1/values\ncontent-type: application/octet-stream";

pub(super) fn answer(request: &ApiRequest) -> ApiResponse {
    match request {
        ApiRequest::ReadValue { reference, index, .. } => {
            let bytes = value::part_bytes(reference.bytes, *index).unwrap();
            ApiResponse::ReadValue(Ok(Part(vec![b'a'; bytes as usize])))
        }
        ApiRequest::WriteValue { .. } => ApiResponse::WriteValue(Ok(())),
        _ => ApiResponse::UploadValue(Ok(Upload { id: ID, bytes: 0 })),
    }
}

/// Describes the calls that the node has received.
fn calls(scene: &Scene) -> Vec<String> {
    let describe = |request: &ApiRequest| match request {
        ApiRequest::UploadValue { step, .. } => match **step {
            UploadStep::Begin { bytes, .. } => format!("begin {bytes}"),
            UploadStep::Continue(_) => "continue".to_owned(),
            UploadStep::Finish(_) => "finish".to_owned(),
            UploadStep::Abort(_) => "abort".to_owned(),
        },
        ApiRequest::WriteValue { index, part, .. } => format!("write {index}: {}", part.0.len()),
        ApiRequest::ReadValue { index, .. } => format!("read {index}"),
        other => format!("{other:?}"),
    };
    scene.node.asked.lock().unwrap().iter().map(describe).collect()
}

async fn response(client: &mut DuplexStream) -> String {
    let mut text = String::new();
    client.read_to_string(&mut text).await.unwrap();
    text
}

/// Returns the body of a request for a value of `bytes` bytes, whose digest is that of `letter`.
fn read_request(bytes: usize, letter: u8) -> String {
    let digest = Sha256::digest(vec![letter; bytes]).into();
    json!({ "reference": Reference::new(ID, bytes as u64, digest, b"").text() }).to_string()
}

#[tokio::test]
async fn an_upload_is_written_in_parts_even_if_the_client_half_closes() {
    let scene = Scene::new();
    let content = "a".repeat(PART + 5);
    let mut client = scene.send(UPLOAD, &content).await;
    client.shutdown().await.unwrap();
    let text = response(&mut client).await;
    assert!(
        text.starts_with("HTTP/1.1 201") && text.contains(&text::hex(&Sha256::digest(&content))),
        "{text}"
    );
    assert_eq!(calls(&scene), ["begin 2097157", "write 0: 2097152", "write 1: 5", "finish"]);
}

#[tokio::test(start_paused = true)]
async fn an_unacceptable_upload_is_rejected_before_its_body_is_requested() {
    let scene = Scene::new();
    let rows = [
        (format!("{UPLOAD}\nauthorization: Bearer reader"), 5, 403),
        (format!("{UPLOAD}\norigin: http://other.example"), 5, 403),
        (UPLOAD.to_owned(), (32 << 20) + 1, 400),
        (UPLOAD.to_owned(), 0, 400),
        (UPLOAD.replace("values", "values?attempt=7"), 5, 400),
        ("POST /v1/values\ncontent-type: text/plain".to_owned(), 5, 415),
        (format!("{UPLOAD}\ncontent-encoding: gzip"), 5, 415),
    ];
    for (head, length, status) in rows {
        let mut client = scene.send_part(&format!("{head}\nexpect: 100-continue"), length, "").await;
        let text = response(&mut client).await;
        assert!(text.starts_with(&format!("HTTP/1.1 {status}")), "{head}: {text}");
    }
    let mut client = scene.connect(Slot::default(), 1 << 10);
    let chunked = b"POST /v1/values HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    client.write_all(chunked).await.unwrap();
    assert!(response(&mut client).await.starts_with("HTTP/1.1 411"));
    assert_eq!(calls(&scene), [""; 0]);
}

#[tokio::test]
async fn an_upload_that_is_not_utf8_is_aborted() {
    let scene = Scene::new();
    let mut client = scene.send_part(UPLOAD, PART + 2, &"a".repeat(PART)).await;
    client.write_all(b"\xE9a").await.unwrap();
    let text = response(&mut client).await;
    assert!(text.starts_with("HTTP/1.1 400") && text.contains("offset 2097152"), "{text}");
    assert_eq!(calls(&scene), ["begin 2097154", "write 0: 2097152", "abort"]);
}

#[tokio::test]
async fn an_oversized_inline_payload_is_referred_to_the_upload() {
    let scene = Scene::with(Limits::default());
    for bytes in [300_000, 1_600_000] {
        let task = json!({ "kind": "a", "worker": true, "payload": "a".repeat(bytes) }).to_string();
        let (status, _, body) = scene.ask(&format!("POST /v1/tasks\n{JSON}"), &task).await;
        assert!(status == 400 && body.contains("POST /v1/values"), "{body}");
    }
}

#[tokio::test]
async fn a_download_is_complete_even_if_the_client_half_closes() {
    let scene = Scene::new();
    let mut client =
        scene.send(&format!("POST /v1/values/read\n{JSON}"), &read_request(PART + 5, b'a')).await;
    client.shutdown().await.unwrap();
    assert_eq!(response(&mut client).await.split_once("\r\n\r\n").unwrap().1.len(), PART + 5);
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_that_is_still_sending_gets_the_rejection() {
    let scene = Scene::new();
    let mut client = scene.send_part(UPLOAD, 40 << 20, "").await;
    for _ in 0..20 {
        client.write_all(&vec![b'a'; 2 << 20]).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    assert!(response(&mut client).await.contains("maximum 33554432"));
}

#[tokio::test(start_paused = true)]
async fn truncated_and_stalled_uploads_are_aborted() {
    for (closes, status, seconds) in [(true, 400, 0), (false, 408, 10)] {
        let scene = Scene::new();
        let began = Instant::now();
        let mut client = scene.send_part(UPLOAD, 100, "aaa").await;
        if closes {
            client.shutdown().await.unwrap();
        }
        assert!(response(&mut client).await.starts_with(&format!("HTTP/1.1 {status}")));
        assert_eq!(began.elapsed().as_secs(), seconds);
        assert_eq!(calls(&scene), ["begin 100", "abort"]);
    }
}

#[tokio::test]
async fn a_corrupt_value_is_never_sent_completely_and_is_then_reported_as_lost() {
    let scene = Scene::new();
    let head = format!("POST /v1/values/read\n{JSON}");
    let corrupt = read_request(PART + 5, b'b');
    let (status, headers, body) = scene.ask(&head, &corrupt).await;
    assert!(status == 200 && headers.contains("content-length: 2097157") && body.len() <= PART, "{headers}");
    for request in [corrupt, read_request(5, b'b')] {
        let (status, _, body) = scene.ask(&head, &request).await;
        assert!(status == 404 && body.contains(r#""code":"lost_value""#), "{body}");
    }

    // The storage has been repaired.
    let (status, headers, body) = scene.ask(&head, &read_request(PART + 5, b'a')).await;
    assert_eq!((status, body.len()), (200, PART + 5));
    for header in ["application/octet-stream", "disposition: attachment", "nosniff", "sandbox", "no-store"] {
        assert!(headers.contains(header), "{header}: {headers}");
    }
}

#[tokio::test]
async fn a_disconnect_ends_a_download() {
    let scene = Scene::new();
    let head = format!("POST /v1/values/read\n{JSON}");
    // These are more downloads than one caller can have at a time.
    for _ in 0..17 {
        let body = json!({ "reference": Reference::new(ID, 32 << 20, [0; 32], b"").text() }).to_string();
        let mut client = scene.send(&head, &body).await;
        let mut status = [0; 12];
        client.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    assert!(!calls(&scene).contains(&"read 2".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_holds_one_part_until_its_deadline() {
    let scene = Scene::new();
    let body = read_request(2 * PART, b'a');
    let mut client = scene.connect(Slot::default(), 1 << 10);
    let head = format!("POST /v1/values/read HTTP/1.1\r\nHost: localhost\r\n{JSON}\r\nContent-Length: ");
    client.write_all(format!("{head}{}\r\n\r\n{body}", body.len()).as_bytes()).await.unwrap();
    let began = Instant::now();
    while client.read(&mut [0; 1 << 10]).await.unwrap() > 0 {
        sleep(Duration::from_secs(5)).await;
    }
    assert!((90..110).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    assert_eq!(calls(&scene), ["read 0"]);
}
