"""Replays workflow functions against their history."""
