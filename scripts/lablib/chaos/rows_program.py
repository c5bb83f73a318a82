"""Runs inside a pod: tries to write a row to each PostgreSQL, five times a second.

Usage: python3 - HOST... It prints a JSON line for each write that was committed, with the times
at which it was sent and acknowledged, and the server's timeline:

    {"member": "patroni-0.patroni", "timeline": "00000002",
     "sent": 1700000000.1, "acked": 1700000000.2}
"""

import importlib
import json
import sys
import threading
import time
from contextlib import closing, suppress

psycopg2 = importlib.import_module("psycopg2")  # only the pod's image has it
WRITE = """
CREATE TABLE IF NOT EXISTS rows ();
INSERT INTO rows DEFAULT VALUES RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)
"""
lock = threading.Lock()


def write_for_ever(member: str) -> None:
    """Write to one server; a replica refuses, and stays connected."""
    while True:
        with suppress(psycopg2.Error):
            options = {"user": "postgres", "connect_timeout": 2, "tcp_user_timeout": 2000}
            with closing(psycopg2.connect(host=member, **options)) as connection:
                connection.autocommit = True
                while True:
                    time.sleep(0.2)
                    with suppress(psycopg2.errors.ReadOnlySqlTransaction):
                        cursor = connection.cursor()
                        sent = time.time()  # noqa: TID251
                        cursor.execute(WRITE)
                        times = {"sent": sent, "acked": time.time()}  # noqa: TID251
                        row = {"member": member, "timeline": cursor.fetchone()[0], **times}
                        with lock:
                            print(json.dumps(row), flush=True)
        time.sleep(0.2)


if __name__ == "__main__":
    for host in sys.argv[1:]:
        threading.Thread(target=write_for_ever, args=(host,)).start()
