"""Mirrors a bucket of objects into SQLite through a change feed. It may be killed at any time.

Start `rondel dev`, and run `python mirror.py orders orders.db --feed orders-sqlite` in the same directory.
The table `objects` has a row for each value, so a key with siblings has several.
"""

import argparse
import contextlib
import math
import sqlite3
import sys

import rondel

SCHEMA = """
    PRAGMA journal_mode = WAL;
    -- A commit must be on disk before its page is acknowledged.
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS objects (key NOT NULL, content_type TEXT, value BLOB NOT NULL);
    CREATE INDEX IF NOT EXISTS objects_by_key ON objects (key);
    -- The cursor ties the objects to one feed, so that a later feed with the same name can't continue them.
    CREATE TABLE IF NOT EXISTS feed (cursor TEXT NOT NULL);
"""


def follow(feed: rondel.Feed, database: sqlite3.Connection, arguments: argparse.Namespace) -> None:
    """Applies changes until the feed is idle. Raises if it has expired or was deleted."""
    [cursor] = database.execute("SELECT cursor FROM feed").fetchone() or [None]
    if cursor is None:
        # The mirror is empty, and only a new feed delivers every key.
        feed.delete()
        feed.create(arguments.bucket, type=arguments.type, retention=arguments.retention)

    status = feed.status()
    if (status.type, status.bucket) != (arguments.type, arguments.bucket):
        sys.exit(f"the feed {status.name} follows another bucket: use another feed and database")

    with feed.read(cursor=cursor, idle=arguments.idle, retry_for=math.inf) as reader:
        for page in reader.pages():
            commit(database, page)


def commit(database: sqlite3.Connection, page: rondel.Page) -> None:
    """Stores a page in one transaction. Storing it twice does no harm."""
    with database:
        for change in page.changes:
            rows = [
                (entry.key, entry.content_type, entry.raw) for entry in change.siblings if not entry.deleted
            ]
            database.execute("DELETE FROM objects WHERE key = ?", [change.key])
            database.executemany("INSERT INTO objects VALUES (?, ?, ?)", rows)

        database.execute("REPLACE INTO feed (rowid, cursor) VALUES (1, ?)", [page.cursor])


def clear(database: sqlite3.Connection) -> None:
    """Empties the mirror in one transaction, since a new feed may not report earlier deletes."""
    with database:
        database.execute("DELETE FROM objects")
        database.execute("DELETE FROM feed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bucket")
    parser.add_argument("database")
    parser.add_argument(
        "--feed", required=True, help="a name for this mirror alone, which replaces that feed"
    )
    parser.add_argument("--type", default="default", help="the bucket type")
    parser.add_argument("--retention", type=float, help="seconds of lag after which a new feed expires")
    parser.add_argument("--idle", type=float, help="exit once caught up for this many seconds")
    arguments = parser.parse_args()

    with rondel.connect() as client, contextlib.closing(sqlite3.connect(arguments.database)) as database:
        if client.bucket(arguments.bucket, type=arguments.type).properties().get("datatype"):
            parser.error("this example mirrors objects, and the bucket holds CRDTs")
        database.executescript(SCHEMA)

        while True:
            try:
                follow(client.feed(arguments.feed), database, arguments)
                return
            except rondel.RondelError as error:
                if not isinstance(error, rondel.FeedExpiredError) and error.code != "not_found":
                    raise
                print(f"rebuilding the mirror: {error}", file=sys.stderr)
                clear(database)


if __name__ == "__main__":
    main()
