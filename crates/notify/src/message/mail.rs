//! The mail format: one plain text part.

use std::time::{Duration, UNIX_EPOCH};

use lettre::message::SinglePart;
use lettre::message::header::{ContentTransferEncoding, ContentType, HeaderName, HeaderValue};

use super::Message;
use crate::target::Mail;

impl Message<'_> {
    /// Returns the mail with its headers. It contains only ASCII.
    pub(crate) fn mail(&self, mail: &Mail) -> Result<Vec<u8>, lettre::error::Error> {
        // A mail reader would decode `=?…?=`, which can contain any character.
        let subject = self.title().replace("=?", "= ?");
        let id =
            format!("<{}.{}.{}@{}>", self.fingerprint(), self.target, self.cluster, mail.from.email.domain());
        // RFC 3834: suppresses out-of-office replies.
        let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
        let builder = lettre::Message::builder()
            .from(mail.from.clone())
            .date(UNIX_EPOCH + Duration::from_millis(self.now_ms))
            .message_id(Some(id))
            .subject(format!("[taskd] {subject}"))
            .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()));
        let body = SinglePart::builder()
            .header(ContentType::TEXT_PLAIN)
            .header(ContentTransferEncoding::QuotedPrintable)
            .body(self.plain());
        let builder = mail.to.iter().fold(builder, |builder, to| builder.to(to.clone()));
        Ok(builder.singlepart(body)?.formatted())
    }

    /// Identifies the events of the message. A repetition has the same value, so that mail readers can discard it. A message with
    /// any other event has a different one, so that they do not.
    fn fingerprint(&self) -> String {
        let mut checksum = crc32fast::Hasher::new();
        for entry in &self.entries {
            checksum.update(format!("{} {} {}\n", entry.id, entry.count, entry.key).as_bytes());
        }
        format!("{}.{:08x}", self.entries.first().map_or(0, |entry| entry.id), checksum.finalize())
    }
}
