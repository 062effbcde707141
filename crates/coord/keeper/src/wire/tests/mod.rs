//! Tests of the codec against frames recorded from ZooKeeper, and round-trip tests.

mod recorded;
mod round_trip;
