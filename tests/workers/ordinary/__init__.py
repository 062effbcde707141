"""The application of `cargo xtask faults --parts ordinary`."""
