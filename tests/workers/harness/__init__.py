"""Starts clusters, proxies, workers and clients on loopback for the worker suites and the benchmark."""
