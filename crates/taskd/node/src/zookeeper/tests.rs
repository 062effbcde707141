//! Surveys of simulated servers.
