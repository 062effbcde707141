"""The applications that `cargo xtask faults --parts soak` runs."""
