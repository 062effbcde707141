"""Creates the tables of the outbox."""
