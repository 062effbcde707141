"""Converts arguments, results and payloads to and from JSON, and pickles tasks by reference."""
