//! Syntax of node addresses.

use proto::DEFAULT_PORT;

use super::unix::{DEFAULT_SOCKET, PATH_BYTES_MAX, SCHEME};

/// Checks that `text` has the form `HOST:PORT`.
///
/// # Errors
/// The message describes the problem and gives a valid example.
pub fn parse_address(text: &str) -> Result<&str, String> {
    let wrong =
        |what: &str| Err(format!("{text:?} {what}: use HOST:PORT, for example 127.0.0.1:{DEFAULT_PORT}"));
    let Some((host, port)) = text.rsplit_once(':') else { return wrong("has no port") };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || host.contains(['/', ' ', '@']) || (host.contains(':') && !bracketed) {
        return wrong("has an invalid host");
    }
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(text),
        _ => wrong("has an invalid port"),
    }
}

/// Checks that `text` has the form `HOST:PORT`, or `unix:PATH` for a node's Unix socket. Only clients accept the second form.
///
/// # Errors
/// The message describes the problem and gives a valid example.
pub(crate) fn parse_client_address(text: &str) -> Result<&str, String> {
    match text.strip_prefix(SCHEME) {
        Some("") => {
            Err(format!("{text:?} has no path: use {SCHEME}PATH, for example {SCHEME}{DEFAULT_SOCKET}"))
        }
        Some(path) if path.len() > PATH_BYTES_MAX => {
            Err(format!("socket path in {text:?} is too long (maximum {PATH_BYTES_MAX} bytes)"))
        }
        Some(_) => Ok(text),
        None if text.starts_with(['/', '.']) => {
            Err(format!("{text:?} is a path: to connect to a Unix socket, use {SCHEME}{text}"))
        }
        None => parse_address(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_may_name_a_socket_and_hear_how() {
        let long = format!("unix:/{}", "x".repeat(PATH_BYTES_MAX));
        let rows = [
            ("127.0.0.1:10601", None),
            ("unix:/run/taskd/taskd.sock", None),
            ("unix:t.sock", None),
            (&long[..long.len() - 1], None),
            (&long, Some("107 bytes")),
            ("unix:", Some("unix:/run/taskd/taskd.sock")),
            ("/run/taskd/taskd.sock", Some("use unix:/run/taskd/taskd.sock")),
            ("n1", Some("use HOST:PORT")),
        ];
        for (text, wrong) in rows {
            match (parse_client_address(text), wrong) {
                (Ok(taken), None) => assert_eq!(taken, text),
                (Err(error), Some(says)) => assert!(error.contains(says), "{text}: {error}"),
                (parsed, _) => panic!("{text}: {parsed:?}"),
            }
        }
        assert!(parse_address("unix:/run/taskd/taskd.sock").is_err(), "no other node could reach it");
    }
}
