use certificates::{Authority, NODE_NAME, Participant};
use clock::BootClock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// Returns the credentials of a node of a new cluster.
fn new_cluster() -> Tls {
    let now_ms = BootClock::shared().wall().0;
    let node = Participant::Node("n1".parse().unwrap());
    let issued = Authority::new(now_ms).unwrap().issue(&node, 1, now_ms).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, issued.bundle).unwrap();
    Tls::new(tls::Files::bundle(file.path()).load(NODE_NAME).unwrap())
}

/// Sends a byte through a tunnel to a TLS server that increments it.
async fn increment(node: &Tls, server: &Tls, byte: u8) -> io::Result<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hosts = listener.local_addr().unwrap().to_string().parse().unwrap();
    let tunnel = Tunnel::open(&hosts, node.clone()).await.unwrap();
    let respond = async {
        let mut stream = server.accept(listener.accept().await?.0).await?;
        let received = stream.read_u8().await?;
        stream.write_u8(received + 1).await?;
        stream.shutdown().await
    };
    let request = async {
        let mut stream = TcpStream::connect(tunnel.hosts()).await?;
        stream.write_u8(byte).await?;
        stream.read_u8().await
    };
    let exchange = async { tokio::join!(request, respond).0 };
    tokio::time::timeout(Duration::from_secs(30), exchange).await.unwrap()
}

#[tokio::test]
async fn forwards_only_to_trusted_servers() {
    if access::own_user().is_none() {
        return harness::skip("the user `nobody` cannot be identified");
    }
    let node = new_cluster();
    assert_eq!(increment(&node, &node, 7).await.unwrap(), 8);
    assert!(increment(&node, &new_cluster(), 7).await.is_err());
}
