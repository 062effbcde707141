"""The cases that `test_conformance.py` runs for each SDK."""
