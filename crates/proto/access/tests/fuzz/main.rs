//! Replays the corpus of the fuzz target in `tests/fuzz`.

use std::path::Path;

mod access_file;

#[test]
fn access_files_are_read_or_refused() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus/access_file");
    let mut tried = 0;
    for entry in std::fs::read_dir(corpus).unwrap() {
        let path = entry.unwrap().path();
        eprintln!("{}", path.display());
        access_file::check(&std::fs::read(path).unwrap());
        tried += 1;
    }
    assert!(tried > 10, "{tried}");
}
