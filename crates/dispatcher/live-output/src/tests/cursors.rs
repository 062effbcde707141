//! The encoding of cursors.

use proto::TaskId;
use proto::output::CURSOR_BYTES_MAX;

use crate::cursor::{Cursor, Place, WINDOW_MAX};

const TASK: TaskId = TaskId::from_u128(1);

fn largest(places: usize) -> Cursor {
    let place = Place { attempt: u32::MAX, is_announced: true, offset: 1 << 53 };
    let distance = u64::MAX / places as u64;
    Cursor {
        submitted_ms: u64::MAX,
        is_drained: true,
        finished_from: u64::MAX,
        last_step: u64::MAX,
        window: (1..=places as u64).map(|index| (index * distance, place)).collect(),
    }
}

#[test]
fn the_largest_cursor_fits_and_is_url_safe() {
    for cursor in [Cursor::default(), largest(WINDOW_MAX + 1)] {
        let text = cursor.encode(TASK);
        assert!(text.len() <= CURSOR_BYTES_MAX, "{}", text.len());
        assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
        assert_eq!(Cursor::decode(TASK, &text), Some(cursor));
    }
}

#[test]
fn malformed_cursors_are_rejected() {
    let valid = largest(2).encode(TASK);
    let with = |place| Cursor { window: [(0, place)].into(), ..Cursor::default() }.encode(TASK);
    let mut texts = vec![
        "é".to_owned(),
        "A".repeat(CURSOR_BYTES_MAX + 4),
        largest(2).encode(TaskId::from_u128(2)),
        largest(WINDOW_MAX + 2).encode(TASK),
        with(Place::start_of(0)),
        with(Place { offset: u64::MAX, ..Place::start_of(1) }),
    ];
    for index in 0..valid.len() {
        let other = if &valid[index..=index] == "A" { "Q" } else { "A" };
        texts.push(valid[..index].to_owned());
        texts.push(format!("{}{other}{}", &valid[..index], &valid[index + 1..]));
    }
    for text in texts {
        assert_eq!(Cursor::decode(TASK, &text), None, "{text}");
    }
}
