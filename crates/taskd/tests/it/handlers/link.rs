//! A worker on a slow link.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use taskd::worker::{Client, Context, Kind, Worker};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{SOON, start_with};

/// A proxy that limits the speed of each connection towards a node.
pub(super) struct Link {
    pub(super) address: String,
    stop: oneshot::Sender<()>,
    task: JoinSet<()>,
}

impl Link {
    pub(super) async fn start(node: &str, bytes_per_s: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = node.to_owned();
        let (stop, mut stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    Ok((client, _)) = listener.accept() => {
                        connections.spawn(forward(client, node.clone(), bytes_per_s));
                    }
                    _ = &mut stopped => return connections.shutdown().await,
                }
            }
        });
        Self { address, stop, task }
    }

    /// Closes all connections.
    pub(super) async fn close(self) {
        drop(self.stop);
        self.task.join_all().await;
    }
}

async fn forward(mut client: TcpStream, node: String, bytes_per_s: usize) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let (mut requests, mut to_client) = client.split();
    let (mut responses, mut to_node) = node.split();
    let throttled = async {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = requests.read(&mut buffer).await? {
            tokio::time::sleep(Duration::from_secs_f64(count as f64 / bytes_per_s as f64)).await;
            to_node.write_all(&buffer[..count]).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = throttled => sent,
        received = tokio::io::copy(&mut responses, &mut to_client) => received.map(drop),
    }
}

/// Returns a text of this length.
#[derive(Serialize, Deserialize)]
struct Text(usize);

impl Kind for Text {
    const NAME: &str = "text";
    type Output = String;
}

#[tokio::test]
async fn results_arrive_although_each_takes_longer_than_the_usual_timeout() {
    const BYTES: usize = 255 << 10;
    let dir = tempfile::tempdir().unwrap();
    // The usual timeout is 1.5 s, and a result takes 2 s.
    let (node, client) = start_with(dir.path(), Duration::from_secs(6), |node| node).await;
    let link = Link::start(node.address(), BYTES / 2).await;
    let tasks = client.enqueue_all(&[Text(BYTES), Text(BYTES), Text(BYTES)]).await.unwrap();
    let text = |_: Context, Text(bytes)| async move { anyhow::Ok("x".repeat(bytes)) };
    let _worker = Worker::new(Client::new(&link.address).unwrap()).handler(text).start().await.unwrap();
    for task in tasks {
        let result = tokio::time::timeout(2 * SOON, task.unwrap().result()).await.unwrap();
        assert_eq!(result.unwrap().len(), BYTES);
    }
    node.stop().await;
}
