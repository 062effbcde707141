//! Queries servers with ZooKeeper's four-letter-word commands.

use std::io;
use std::time::Duration;

use tls::Tls;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Upper bound on a response, in bytes. The response to `mntr` is about 20 KB.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;

/// A four-letter-word command. A server executes only those in its `4lw.commands.whitelist`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Word {
    /// Reports the version, mode and last transaction ID.
    Srvr,
    /// Reports the running configuration and the members.
    Conf,
    /// Reports monitoring statistics.
    Mntr,
}

impl Word {
    /// Sends the command, and appends the response to `response` until the server closes the connection.
    ///
    /// # Errors
    /// The connection failed. `response` retains the bytes that were received.
    pub async fn send(
        self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        response: &mut Vec<u8>,
    ) -> io::Result<usize> {
        stream.write_all(<&str>::from(self).as_bytes()).await?;
        stream.flush().await?;
        stream.take(RESPONSE_BYTES_MAX).read_to_end(response).await
    }

    /// Sends the command after a TLS `handshake`, and returns the response. The caller must apply a timeout.
    ///
    /// # Errors
    /// TLS failed, or the server closed the connection without a response.
    pub async fn send_tls(
        self,
        handshake: io::Result<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<String, Silence> {
        let stream = handshake.map_err(|error| tls_failure(&error))?;
        let mut response = Vec::new();
        // In TLS 1.3, the client learns only here that its certificate was rejected. A server may close
        // without `close_notify`.
        match self.send(stream, &mut response).await {
            _ if !response.is_empty() => Ok(String::from_utf8_lossy(&response).into_owned()),
            Ok(_) => Err(Silence::Closed),
            Err(error) => Err(tls_failure(&error)),
        }
    }
}

/// The reason why a server did not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// The name cannot be resolved on this machine.
    #[error("cannot resolve the host name")]
    UnknownName,
    /// Nothing listens on the port.
    #[error("connection refused")]
    NotListening,
    /// There is no route to the host.
    #[error("no route to host")]
    NoRoute,
    /// The connection was closed without a response.
    #[error("connection closed without a response")]
    Closed,
    /// The query timed out.
    #[error("timed out")]
    Late,
    /// The server accepts connections, but TLS fails for this reason. It may be serving other clients.
    #[error("TLS failed: {0}")]
    Tls(String),
}

/// Sends `word` to a server and returns its response. `within` bounds the whole exchange, including the connection.
///
/// # Errors
/// The server did not respond. A response that rejects the command is not an error.
pub async fn query(host: &str, port: u16, word: Word, within: Duration) -> Result<String, Silence> {
    let exchange = async {
        let mut response = Vec::new();
        word.send(TcpStream::connect((host, port)).await?, &mut response).await?;
        Ok::<_, io::Error>(String::from_utf8_lossy(&response).into_owned())
    };
    match tokio::time::timeout(within, exchange).await {
        Ok(Ok(response)) if response.is_empty() => Err(Silence::Closed),
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(Silence::Late),
    }
}

/// Like [`query`], but for a server's `secureClientPort`. A JVM's first handshake can take seconds.
///
/// # Errors
/// The server did not respond, or TLS failed.
pub async fn query_tls(
    tls: &Tls,
    host: &str,
    port: u16,
    word: Word,
    within: Duration,
) -> Result<String, Silence> {
    let exchange = async {
        let stream = TcpStream::connect((host, port)).await?;
        word.send_tls(tls.connect_to_ensemble(stream, host).await).await
    };
    tokio::time::timeout(within, exchange).await.unwrap_or(Err(Silence::Late))
}

fn tls_failure(error: &io::Error) -> Silence {
    Silence::Tls(tls::objection(error).unwrap_or_else(|| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
            "the server closed the connection during the handshake".to_owned()
        }
        _ => error.to_string(),
    }))
}

impl From<io::Error> for Silence {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Silence::NotListening,
            io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => Silence::NoRoute,
            io::ErrorKind::TimedOut => Silence::Late,
            // Name resolution errors have no OS error code.
            _ if error.raw_os_error().is_none() => Silence::UnknownName,
            _ => Silence::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const WITHIN: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn every_question_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        // The kernel accepts the connection, but nothing responds.
        let brief = Duration::from_millis(300);
        assert_eq!(query("127.0.0.1", port, Word::Srvr, brief).await, Err(Silence::Late));
        drop(listener);
        assert_eq!(query("127.0.0.1", port, Word::Srvr, WITHIN).await, Err(Silence::NotListening));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut word = [0; 4];
            stream.read_exact(&mut word).await.unwrap();
            stream.write_all(&word).await.unwrap();
            drop(stream);
            drop(listener.accept().await.unwrap());
        };
        let questions = async {
            (
                query("127.0.0.1", port, Word::Conf, WITHIN).await,
                query("127.0.0.1", port, Word::Conf, WITHIN).await,
            )
        };
        let (answers, ()) = futures::join!(questions, serve);
        assert_eq!(answers, (Ok("conf".to_owned()), Err(Silence::Closed)));
    }
}
