"""`cargo xtask bench workflows`."""
