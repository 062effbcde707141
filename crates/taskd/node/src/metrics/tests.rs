use dispatcher::NodeGauge;
use proto::operate::NodeState::{Drained, Gone, Ready, Silent};
use proto::status::AbsentNode;

use super::snapshot::states;

#[test]
fn a_node_that_vanished_is_silent_and_a_stopped_one_is_gone() {
    let known = |node: &str, state, drained, attempts| NodeGauge {
        node: node.parse().unwrap(),
        state,
        drained,
        unhealthy: false,
        attempts,
    };
    let absent = |node: &str, stopped| AbsentNode {
        node: node.parse().unwrap(),
        address: String::new(),
        since_ms: 0,
        stopped,
    };
    let known = [
        known("back", Ready, false, 0),
        known("crashed", Gone, false, 2),
        known("drained", Drained, true, 0),
        known("drained-and-off", Gone, true, 0),
        // The dispatcher notices that a member has left before the list of absent nodes is updated.
        known("just-crashed", Gone, false, 1),
        known("stopped", Gone, false, 0),
    ];
    let absent = [
        absent("back", false),
        absent("crashed", false),
        absent("drained-and-off", false),
        absent("long-missing", false),
        absent("stopped", true),
    ];
    let states = states(&known, &absent);
    let states: Vec<_> = states.iter().map(|(node, state)| (node.as_str(), *state)).collect();
    let expected = [
        ("back", Ready),
        ("crashed", Silent),
        ("drained", Drained),
        ("drained-and-off", Gone),
        ("just-crashed", Silent),
        ("long-missing", Silent),
        ("stopped", Gone),
    ];
    assert_eq!(states, expected);
}
