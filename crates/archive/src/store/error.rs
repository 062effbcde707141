//! The errors of the storage, reduced to messages that are safe to show to any user.

use std::fmt::Display;

use nix::libc;

/// The maximum length of the storage's own part of a message, in bytes.
const CAUSE_BYTES_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    NotFound,
    /// The file is too large, or is shorter than the requested range.
    Corrupt,
    /// The name exists, or another request is creating it.
    Exists,
    /// The storage cannot make a write conditional on the name being unused.
    Unsupported,
    /// The server has rejected the credentials, or this request.
    Denied,
    /// The upload exceeds a size limit of the storage or of a proxy.
    TooLarge,
    /// A directory's file system has too little free space.
    Full,
    /// The storage has reported an error that may concern only this file.
    Faulty,
    /// The upload has failed without a stated reason, and the server has confirmed that the file does not exist.
    Aborted,
    /// The server or a gateway has responded with a status that has no other kind.
    OtherStatus,
    Other,
}

/// A failed operation of the storage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub(super) kind: Kind,
    message: String,
}

impl Error {
    pub(super) fn new(kind: Kind, message: impl Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// Classifies a failed write to a directory.
    pub(super) fn from_write(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::AlreadyExists {
            return Self::new(Kind::Exists, error);
        }
        object_store::Error::Generic { store: "directory", source: error.into() }.into()
    }

    /// Creates an error that callers handle only by reporting it and trying again.
    pub(crate) fn other(message: impl Display) -> Self {
        Self::new(Kind::Other, message)
    }

    /// Returns `true` if the storage is available and does not have the file.
    pub(crate) fn is_not_found(&self) -> bool {
        self.kind == Kind::NotFound
    }

    /// Returns `true` if the file is too large, or is shorter than the requested range.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.kind == Kind::Corrupt
    }

    /// Returns `true` if the storage has declined an upload, so that the file was certainly not created.
    pub(crate) fn is_rejected(&self) -> bool {
        matches!(self.kind, Kind::Denied | Kind::TooLarge | Kind::Aborted)
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.kind == Kind::Aborted
    }

    /// Returns `true` after status 500 or a failed connection. After a gateway's error, the request may still be running.
    pub(super) fn may_be_aborted(&self) -> bool {
        matches!(self.kind, Kind::Faulty | Kind::Other)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.kind == Kind::Full
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.kind == Kind::TooLarge
    }

    /// Returns `true` if the storage has responded to a read, and may still serve other files.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.kind, Kind::Denied | Kind::Faulty)
    }

    pub(super) fn during(self, verb: &str, path: &str) -> Self {
        Self { message: format!("cannot {verb} {path}: {}", self.message), ..self }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::other(error)
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        let mut root: &dyn std::error::Error = &error;
        while let Some(source) = root.source() {
            root = source;
        }
        // The client does not export the types that hold the status of a response.
        let cause = summarize(&root.to_string());
        let has_status = |codes: &[&str]| codes.iter().any(|code| cause.starts_with(&format!("HTTP {code}")));
        let errno = root.downcast_ref::<std::io::Error>().and_then(std::io::Error::raw_os_error);
        let has_errno = |codes: &[i32]| errno.is_some_and(|code| codes.contains(&code));
        let cannot_link = has_errno(&[libc::EPERM, libc::EOPNOTSUPP, libc::ENOSYS]);
        let kind = match error {
            object_store::Error::NotFound { .. } if !cause.contains("NoSuchBucket") => Kind::NotFound,
            object_store::Error::AlreadyExists { .. } => Kind::Exists,
            _ if has_status(&["416"]) || cause.starts_with("Wanted range starting at") => Kind::Corrupt,
            _ if has_status(&["501"]) || cause.contains("NotImplemented") || cannot_link => Kind::Unsupported,
            _ if has_status(&["413"]) || cause.contains("EntityTooLarge") || has_errno(&[libc::EFBIG]) => {
                Kind::TooLarge
            }
            _ if has_status(&["500"]) || has_errno(&[libc::EACCES, libc::EIO]) => Kind::Faulty,
            // Amazon S3 reports an expired token with 400.
            _ if has_status(&["400", "401", "403", "406", "415", "422", "451"]) => Kind::Denied,
            _ if cause.starts_with("HTTP") => Kind::OtherStatus,
            _ => Kind::Other,
        };
        // rustls reports this for a response in plain HTTP.
        let is_plain = cause.contains("InvalidContentType");
        let hint =
            if is_plain { "; the endpoint does not use TLS, so its URL must start with http://" } else { "" };
        Self { kind, message: cause + hint }
    }
}

/// Reduces the body of an S3 error to its code and message. The other elements can repeat the request's credentials.
fn summarize(cause: &str) -> String {
    let (head, body) = cause.split_at(cause.find('<').unwrap_or(cause.len()));
    let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let head = head.replace("Server returned non-2xx status code:", "HTTP");
    let parts = [Some(head.trim_end_matches([':', ' ', '\n'])), element("Code"), element("Message")];
    let summary = parts.into_iter().flatten().collect::<Vec<_>>().join(": ");
    text::excerpt(&summary.replace(char::is_control, " "), CAUSE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_and_message_of_a_response_are_shown() {
        let cause = "Server returned non-2xx status code: 403 Forbidden: <?xml version=\"1.0\"?><Error>\
                     <Code>SignatureDoesNotMatch</Code><Message>Check\u{1b}your key.</Message>\
                     <CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest></Error>";
        assert_eq!(summarize(cause), "HTTP 403 Forbidden: SignatureDoesNotMatch: Check your key.");
    }
}
