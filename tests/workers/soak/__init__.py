"""The applications that `cargo xtask faults --parts soak` starts after its upgrade."""
