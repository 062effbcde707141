//! Drives a core with a fuzz input, and validates its output.

mod peer;
mod simulation;

use bytes::{BufMut, Bytes, BytesMut};

use self::simulation::Simulation;
use crate::entropy::Entropy;
use crate::hunt::Traces;
use crate::requests;

/// The number of concurrent connections.
const SLOTS: usize = 4;

/// Runs the input twice, and checks that the output is deterministic.
pub(crate) fn check(input: &[u8], traces: &mut Traces) {
    let said = run(input, traces);
    assert!(said == run(input, &mut Traces::default()), "the same calls gave another output");
}

fn run(input: &[u8], traces: &mut Traces) -> Vec<u8> {
    let mut simulation = Simulation::new(traces);
    let mut entropy = Entropy::new(input);
    while !entropy.is_empty() {
        step(&mut simulation, &mut entropy);
    }
    simulation.end()
}

/// Runs one step, in which a byte selects the connection and the action. A request opens its connection if necessary, so that
/// most of an input is spent on requests.
fn step(simulation: &mut Simulation<'_>, entropy: &mut Entropy<'_>) {
    let choice = usize::from(entropy.byte());
    let slot = choice % SLOTS;
    match choice / SLOTS % 16 {
        0 => simulation.open(slot),
        1 => simulation.lose(slot),
        2 => simulation.connect(slot, i32::from(entropy.byte()) * 10),
        3 => {
            let session = entropy.below(8);
            simulation.resume(slot, session, entropy.byte() < 200);
        }
        // An arbitrary frame, which may be the first of its connection.
        4 => {
            let length = usize::from(entropy.byte());
            simulation.raw(slot, Bytes::copy_from_slice(entropy.bytes(length)));
        }
        5 => simulation.wait(u64::from(entropy.byte()) * 4),
        6 if choice >= 216 => simulation.restart(),
        6 | 7 => ask(simulation, slot, entropy, true),
        _ => ask(simulation, slot, entropy, false),
    }
}

fn ask(simulation: &mut Simulation<'_>, slot: usize, entropy: &mut Entropy<'_>, spoil: bool) {
    let (op, body) = requests::body(entropy, spoil);
    let mut frame = BytesMut::new();
    frame.put_i32(simulation.next_xid());
    frame.put_i32(op);
    frame.put_slice(&body);
    simulation.connected(slot);
    simulation.raw(slot, frame.freeze());
}
