"""The benchmark of live output."""
