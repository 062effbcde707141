"""`cargo xtask bench values`."""
