//! Servers and faults for tests in an async runtime.

mod coordinator;
pub use coordinator::{COORDINATION, Coordinator, ENSEMBLE};

mod counters;
pub use counters::Counter;

mod keeper;
pub use keeper::{Alive, Keeper};

mod proxy;
pub use proxy::{Faults, Flow, Proxy, Traffic};

pub mod sweep;

mod zookeeper;
pub use zookeeper::{Ensemble, Zoo, ZooKeeper, curator_class_path, curator_missing};

use std::time::Duration;

use crate::{missing, skip};

/// A coordination service with a tick of 500 ms in which nobody has written anything, and which the test leaves alone.
///
/// # Panics
/// It does not start.
pub async fn coordinator() -> Coordinator {
    Coordinator::start(false).await
}

/// Starts a coordination service of the test's own, which can be stopped, killed and paused.
///
/// # Panics
/// It does not start.
pub async fn own_coordinator() -> Coordinator {
    Coordinator::start(true).await
}

/// The keeper with a tick of 500 ms, whatever the environment says.
///
/// # Panics
/// It does not start.
pub async fn keeper() -> Keeper {
    Keeper::start().await
}

/// A fresh standalone ZooKeeper with a tick of 500 ms, or `None` with a printed reason where none is installed.
///
/// # Panics
/// ZooKeeper is missing and `TASKD_REQUIRE_ALL=1`, or it does not start.
pub async fn zookeeper_or_skip() -> Option<ZooKeeper> {
    if skipped() { None } else { Some(ZooKeeper::start().await) }
}

/// A fresh ensemble of `servers`, or `None` with a printed reason where ZooKeeper is not installed.
///
/// # Panics
/// ZooKeeper is missing and `TASKD_REQUIRE_ALL=1`, or the ensemble does not form.
pub async fn ensemble_or_skip(servers: usize) -> Option<Ensemble> {
    if skipped() { None } else { Some(Ensemble::start(servers).await) }
}

fn skipped() -> bool {
    let Some(reason) = missing() else { return false };
    skip(&reason);
    true
}

/// Polls until `ask` returns a value. The pause grows with the cost of a poll: most polls start a process, and several tests
/// that did so continuously would leave no CPU to the nodes.
///
/// # Panics
/// There was none `within`.
pub async fn until<T>(what: &str, within: Duration, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + within;
    loop {
        let began = tokio::time::Instant::now();
        let asked = tokio::time::timeout_at(deadline, ask()).await;
        match asked {
            Ok(Some(answer)) => return answer,
            Ok(None) if tokio::time::Instant::now() < deadline => {
                let pause =
                    (began.elapsed() * 6).clamp(Duration::from_millis(10), Duration::from_millis(200));
                tokio::time::sleep(pause).await;
            }
            Ok(None) | Err(_) => panic!("not within {within:?}: {what}"),
        }
    }
}

/// The answer of the server at `address` to a four-letter word, if it gives one within a second.
async fn ask(address: std::net::SocketAddr, word: &str) -> Option<String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let exchange = async {
        let mut stream = tokio::net::TcpStream::connect(address).await.ok()?;
        stream.write_all(word.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        Some(answer)
    };
    tokio::time::timeout(Duration::from_secs(1), exchange).await.ok().flatten()
}
