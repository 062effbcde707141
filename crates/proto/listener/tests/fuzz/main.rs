//! Sends a node the inputs of an untrusted peer: sample requests for each service, and the corpus of the fuzz target in
//! `tests/fuzz`.

use std::fs;
use std::path::Path;

mod connection;
mod messages;

fn corpus() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/corpus/connection"))
}

/// With `FUZZ_SEEDS` set, the messages become inputs of the fuzz target.
#[test]
fn every_request_is_understood() {
    let mut inputs = messages::requests();
    inputs.push(("conversation".to_owned(), messages::conversation()));
    for (name, input) in &inputs {
        assert_eq!(connection::check(input), 1, "{name}");
    }
    inputs.push(("Hello".to_owned(), messages::greeting()));
    if std::env::var_os("FUZZ_SEEDS").is_some() {
        for (name, input) in inputs {
            fs::write(corpus().join(name), input).unwrap();
        }
    }
}

#[test]
fn strangers_are_answered_or_closed() {
    let mut tried = 0;
    for entry in fs::read_dir(corpus()).unwrap() {
        let path = entry.unwrap().path();
        eprintln!("{}", path.display());
        connection::check(&fs::read(path).unwrap());
        tried += 1;
    }
    assert!(tried > 10, "{tried}");
}
