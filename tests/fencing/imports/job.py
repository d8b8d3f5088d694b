"""The import in Python."""

import os
import sys

import psycopg

import plumeria
from plumeria.sql import fenced

name, lease_ms, grace_ms = sys.argv[1:]
db = psycopg.connect(os.environ["DATABASE_URL"])


def load(run: plumeria.Run) -> None:
    for part in sys.stdin:
        with fenced(db, run):
            row = name, part.strip(), run.token
            db.execute("INSERT INTO parts VALUES (%s, %s, %s)", row)


print("calling", flush=True)
try:
    with plumeria.Client(lease=int(lease_ms) / 1000) as client:
        year, grace = 366 * 86_400, int(grace_ms) / 1000
        client.run_once(name, load, period=year, retry=True, outage_grace=grace)
except plumeria.LockLost as error:
    print(error)
    sys.exit(76)
