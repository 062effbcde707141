//! Relates events to the alerts of a service such as PagerDuty, where a later event resolves an earlier one.

use std::collections::BTreeSet;

use proto::message::has_multiple_subjects;
use proto::notify::{Event, Notice};

/// The maximum length of the subject in a key, in bytes. PagerDuty accepts keys of 255 characters.
const SUBJECT_BYTES_MAX: usize = 160;

/// Returns the name of the notice's alert within the cluster. It must not change between releases, or alerts would stay open.
pub(crate) fn key(notice: &Notice) -> String {
    let mut subject = notice.subject.clone();
    if subject.len() > SUBJECT_BYTES_MAX {
        let head = &subject[..subject.floor_char_boundary(SUBJECT_BYTES_MAX / 2)];
        let tail = &subject[subject.ceil_char_boundary(subject.len() - SUBJECT_BYTES_MAX / 2)..];
        subject = format!("{head}…{tail} {:08x}", crc32fast::hash(subject.as_bytes()));
    }
    match notice.event {
        // The recovery of some subjects must not resolve the failure of others.
        _ if has_multiple_subjects(&subject) => format!("{}/{subject}", notice.id),
        // No event resolves these, and their open alert must not absorb a later failure.
        Event::Output | Event::Missed | Event::Late | Event::Overlong | Event::VipMoved => {
            format!("{}/{subject}", notice.name())
        }
        _ => subject,
    }
}

/// Returns whether the notice resolves its alert.
pub(crate) const fn resolves(notice: &Notice) -> bool {
    matches!(notice.event, Event::Recovered | Event::Succeeded | Event::NodeReturned)
}

/// Returns the notices that are followed by another one with the same key.
pub(crate) fn superseded(notices: &[Notice]) -> impl Iterator<Item = &Notice> {
    let mut later = BTreeSet::new();
    notices.iter().rev().filter(move |notice| !later.insert(key(notice)))
}
