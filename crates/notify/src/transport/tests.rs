use proto::notify::Event;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::config::tests::{MAIL, target};
use crate::message::tests::{message, notice};

/// Delivers a message to a server that sends `response`. Returns the result and all that the server received. `ADDRESS` in
/// `keys` stands for the server's address.
async fn exchange(keys: &str, response: &str) -> (Result<Receipt, Failure>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("notify")).unwrap();
    std::fs::write(dir.path().join("notify/url"), format!("http://{address}/swordfish?a=b\n")).unwrap();
    std::fs::write(dir.path().join("notify/word"), "opensesame\n").unwrap();
    let target = target(&keys.replace("ADDRESS", &address));
    let server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        let mut received = Vec::new();
        if !matches!(target.method, Method::Email(_)) {
            received.push(stream.read_u8().await.unwrap());
        }
        // The client may close the connection early.
        let _ = stream.write_all(response.as_bytes()).await;
        let _ = stream.read_to_end(&mut received).await;
        String::from_utf8(received).unwrap()
    };
    let message = message(&[notice(1, Event::Failed)]);
    let both = async { tokio::join!(deliver(&target, Some(dir.path()), &message), server) };
    tokio::time::timeout(Duration::from_secs(10), both).await.unwrap()
}

#[tokio::test]
async fn http_responses_are_classified_without_quoting_credentials() {
    let keys = "webhook = { secret = 'url' }\ntoken = { secret = 'word' }";
    let later = |seconds| Cause::Unavailable(Some(Duration::from_secs(seconds)));
    let unavailable = Cause::Unavailable(None);
    for (head, body, cause, error) in [
        ("429 x\r\nRetry-After: 7", "", later(7), "HTTP 429 Too Many Requests"),
        (
            "503 x\r\nRetry-After: Thu, 01 Jan 1970 00:01:00 GMT",
            "",
            later(60),
            "HTTP 503 Service Unavailable",
        ),
        ("400 x", "invalid_payload", Cause::Rejected, "HTTP 400 Bad Request: invalid_payload"),
        ("404 /swordfish", "Cannot POST /swordfish", unavailable, "HTTP 404 Not Found"),
        ("401 x", "opensesame", unavailable, "HTTP 401 Unauthorized"),
        (
            "302 x\r\nLocation: /a",
            "",
            unavailable,
            "HTTP 302 Found: redirects are not followed; use the final URL",
        ),
    ] {
        let response = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let (result, request) = exchange(keys, &response).await;
        let failure = result.unwrap_err();
        assert_eq!((failure.cause, failure.error.as_str()), (cause, error));
        assert!(error.contains(failure.summary), "{failure:?}");
        assert!(
            request.starts_with("POST /swordfish?a=b ") && request.contains(": Bearer opensesame\r\n"),
            "{request}"
        );
    }
    // The body of a success is not awaited.
    let (result, request) = exchange(
        "ping = 'http://ADDRESS'\njobs = ['backup']",
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n",
    )
    .await;
    assert_eq!((result.unwrap().response.as_str(), &request[..6]), ("HTTP 200 OK", "GET / "));
}

#[tokio::test]
async fn smtp_responses_are_classified() {
    let login = "user = 'me'\npassword = { secret = 'word' }";
    let endless = "2".repeat(1 << 20);
    for (keys, responses, expected) in [
        ("", "250 a;250 b;250 c;354 d;250 queued;221 e", "response: \"SMTP 250 queued\", warning: None"),
        ("", "250 a;550 unknown;250 c;354 d;250 queued;221 e", "accepted: SMTP RCPT TO a@example.com failed"),
        ("", "250 a;550 unknown;550 unknown", "Unavailable(None), error: \"SMTP RCPT TO a@example.com"),
        ("", "250 a;250 b;450 later;354 d;250 queued;221 e", "accepted: SMTP RCPT TO root@localhost"),
        ("", "250 a;250 b;250 c;354 d;554 spam", "Rejected, error: \"SMTP message failed"),
        ("", endless.as_str(), "line too long"),
        (login, "535 opensesame is wrong", "SMTP authentication failed with code 535; check"),
        ("starttls = true", "250 a", "does not offer STARTTLS"),
    ] {
        let script = format!("220 hello;250-mock;250 AUTH PLAIN;{responses};").replace(';', "\r\n");
        let (result, received) = exchange(&format!("{MAIL}smtp = 'smtp://ADDRESS'\n{keys}"), &script).await;
        assert!(format!("{result:?}").contains(expected), "{expected}: {result:?}");
        assert_eq!(received.contains("MAIL FROM"), keys.is_empty(), "{received}");
    }
}

#[tokio::test]
async fn credentials_are_read_only_from_the_subdirectory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("notify")).unwrap();
    std::fs::write(dir.path().join("shared"), "opensesame").unwrap();
    std::fs::write(dir.path().join("notify/lines"), "opensesame\r\nX: y").unwrap();
    for (directory, name, expected) in [
        (None, "shared", "exec.secrets is not set"),
        (Some(dir.path()), "shared", "notify/shared on the leader: No such file"),
        (Some(dir.path()), "lines", "expected one line"),
    ] {
        let error = secrets::read(directory, name).await.unwrap_err();
        assert!(error.contains(expected) && !error.contains("opensesame"), "{error}");
    }
}
