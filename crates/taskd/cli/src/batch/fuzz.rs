//! Checks the batch file parser on arbitrary input, for the fuzz target in `tests/fuzz` and the test below.

use std::collections::BTreeMap;
use std::io::Cursor;

use super::{ERROR_BYTES_MAX, parse};

/// Checks one input.
///
/// # Panics
/// An error message is empty or long, a task exceeds the cluster's limits or precedes one of its dependencies, or the same file
/// is read differently in UTF-16.
#[cfg_attr(not(feature = "fuzzing"), expect(unreachable_pub, reason = "exported for the fuzz target"))]
pub fn check(input: &[u8]) {
    let items = match parse(Cursor::new(input.to_vec())) {
        Ok(items) => items,
        Err(message) => return assert!((1..ERROR_BYTES_MAX + 4).contains(&message.len()), "{message}"),
    };
    let positions: BTreeMap<_, _> =
        items.iter().enumerate().map(|(at, item)| (item.submission.id, at)).collect();
    assert!(!items.is_empty() && positions.len() == items.len());
    for (at, item) in items.iter().enumerate() {
        assert_eq!(item.submission.spec.check(), Ok(()));
        assert!((1..=input.len()).contains(&item.position));
        for dependency in &item.submission.spec.rules().after {
            assert!(positions.get(&dependency.task).is_none_or(|other| *other < at));
        }
    }
    if let Some(text) = str::from_utf8(input).ok().filter(|text| !text.contains('\0')) {
        let utf16: Vec<_> =
            "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        let again = parse(Cursor::new(utf16)).expect("the same file in UTF-16");
        let content = |item: super::Item| (item.position, item.name, item.submission.spec.payload);
        assert!(items.into_iter().map(content).eq(again.into_iter().map(content)));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn batch_files_are_read_or_rejected() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus/batch_file");
        let mut tried = 0;
        for entry in std::fs::read_dir(corpus).unwrap() {
            let path = entry.unwrap().path();
            eprintln!("{}", path.display());
            check(&std::fs::read(path).unwrap());
            tried += 1;
        }
        assert!(tried >= 5, "{tried}");
    }
}
