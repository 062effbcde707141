//! A bucket on loopback that rejects the requests that a test selects.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use crate::testing::Fixture;
use crate::{Location, S3Settings, format};

/// Returns the status with which a request is rejected, given its head and its body.
type Rule = Box<dyn FnMut(&str, &[u8]) -> Option<u16> + Send>;

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    rule: Option<Rule>,
    is_stopped: bool,
}

pub(super) struct Bucket {
    state: Arc<Mutex<State>>,
    address: SocketAddr,
    thread: Option<JoinHandle<()>>,
}

impl Bucket {
    /// Starts the server, and returns a node that archives to it.
    pub(super) fn start() -> (Self, Fixture) {
        let (listener, mut fixture) = (TcpListener::bind("127.0.0.1:0").unwrap(), Fixture::new());
        let (address, state) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(State::default())));
        let settings = S3Settings {
            endpoint: Some(format!("http://{address}")),
            credentials_file: Some(fixture.plant("key", b"aws_access_key_id=a\naws_secret_access_key=s")),
            ..S3Settings::default()
        };
        fixture.options.location = Location::parse("s3://b", settings).unwrap();
        let shared = Arc::clone(&state);
        let thread = std::thread::spawn(move || {
            std::thread::scope(|scope| {
                let state = &*shared;
                for stream in listener.incoming().take_while(|_| !state.lock().unwrap().is_stopped) {
                    scope.spawn(move || serve(&stream?, state));
                }
            });
        });
        (Self { state, address, thread: Some(thread) }, fixture)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn reject(&self, rule: impl FnMut(&str, &[u8]) -> Option<u16> + Send + 'static) {
        self.state().rule = Some(Box::new(rule));
    }

    /// Returns the sorted values of a numeric column in all files of a stream.
    pub(super) fn column(&self, stream: &str, name: &str) -> Vec<u64> {
        let state = self.state();
        let files = state.objects.iter().filter(|(key, _)| key.contains(stream));
        let lines: String = files.map(|(_, file)| unzip(file)).collect();
        let rows = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let mut values: Vec<_> = rows.map(|row| row[name].as_u64().unwrap()).collect();
        values.sort_unstable();
        values
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.state().is_stopped = true;
        drop(TcpStream::connect(self.address));
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Returns the lines of a data file, and nothing for other bytes.
pub(super) fn unzip(file: &[u8]) -> String {
    let mut text = String::new();
    let _ = format::read_blocks(file, |_, lines| {
        text.push_str(lines);
        Ok(())
    });
    text
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let (mut status, mut body) = state.lock().unwrap().respond(&head, body);
    let mut headers = "connection: close\r\netag: \"e\"".to_owned();
    if let Some(range) = header("range: bytes=").filter(|_| status == 200) {
        let bounds: Vec<usize> = range.split('-').map(|bound| bound.parse().unwrap()).collect();
        headers += &format!("\r\ncontent-range: bytes {range}/{}", body.len());
        (status, body) = (206, body[bounds[0]..=bounds[1]].to_vec());
    }
    write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n", body.len())?;
    if head.starts_with("HEAD") { Ok(()) } else { stream.write_all(&body) }
}

impl State {
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        if let Some(status) = self.rule.as_mut().and_then(|rule| rule(head, &body)) {
            return (status, Vec::new());
        }
        let mut parts = head.split(' ');
        let (method, target) = (parts.next(), parts.next().unwrap_or_default().replace("%2F", "/"));
        if let Some(prefix) = target.split(['?', '&']).find_map(|pair| pair.strip_prefix("prefix=")) {
            return (200, self.list(prefix).into_bytes());
        }
        let key = target.trim_start_matches("/b/");
        match method {
            Some("PUT") if head.contains("if-none-match") && self.objects.contains_key(key) => {
                return (412, Vec::new());
            }
            Some("PUT") => self.objects.insert(key.to_owned(), body),
            Some("DELETE") => self.objects.remove(key),
            _ => return self.objects.get(key).map_or((404, Vec::new()), |file| (200, file.clone())),
        };
        (200, Vec::new())
    }

    fn list(&self, prefix: &str) -> String {
        let entries = self.objects.iter().filter_map(|(key, file)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((name, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    file.len()
                ),
            })
        });
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(BTreeSet::from_iter(entries)))
    }
}
