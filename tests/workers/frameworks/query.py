"""Runs the SQL in the first argument, and prints the rows as JSON."""

import json
import sys

import psycopg

with psycopg.connect() as connection:
    cursor = connection.execute(sys.argv[1])
    print(json.dumps(cursor.fetchall() if cursor.description else [], default=str))
