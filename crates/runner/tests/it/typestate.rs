//! Checks the runner's phases against the documentation. `tests/compile-fail` has the compile-fail tests.

#[test]
fn the_machine_is_the_documented_one() {
    let edges: Vec<_> =
        runner::EDGES.iter().map(|edge| (edge.name, edge.from.as_str(), edge.to.as_str())).collect();
    let expected = [
        ("boot", "Booting", "Running"),
        ("drain", "Running", "Draining"),
        ("stop", "Draining", "Stopped"),
        ("leave", "Draining", "Stopped"),
    ];
    assert_eq!(edges, expected);
}
