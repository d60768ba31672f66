"""Compares the current objects of two S3 buckets: content, metadata, tags, locks and encryption.

Prints each difference, and exits with 1 if there is any. With `--repair` it first gives the copies the tags,
retentions and legal holds of their originals. It needs `pip install boto3`, and a profile for each server.
"""

import argparse
import hashlib
import heapq
import itertools
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

#: The properties of an object that a copy must keep, by name.
Properties = dict[str, Any]

HEADERS = ["CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "ContentType"]
#: Tools that copy objects add metadata of their own under these names.
TOOL_METADATA = {"mc-attrs", "mm-source-mtime"}
KEYS_AT_ONCE = 8
KEYS_PER_BATCH = 1_000
READ_BYTES = 1 << 20


class Bucket:
    """A bucket, named as `PROFILE/BUCKET`."""

    def __init__(self, name: str) -> None:
        profile, _, self.name = name.partition("/")
        config = Config(request_checksum_calculation="when_required", retries={"mode": "standard"})
        self.s3 = boto3.Session(profile_name=profile).client("s3", config=config)

    def keys(self) -> Iterator[str]:
        """Yields all keys in ascending order."""
        for page in self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.name):
            yield from (entry["Key"] for entry in page.get("Contents", []))

    def read(self, key: str) -> Properties | None:
        """Reads a whole object, or returns `None` if the key has none."""
        try:
            response = self.s3.get_object(Bucket=self.name, Key=key)
        except self.s3.exceptions.NoSuchKey:
            return None

        digest = hashlib.sha256()
        for chunk in response["Body"].iter_chunks(READ_BYTES):
            digest.update(chunk)

        metadata = {name.lower(): value for name, value in response["Metadata"].items()}
        tags = self.s3.get_object_tagging(Bucket=self.name, Key=key)["TagSet"]
        return {
            "content": digest.hexdigest(),
            **{name: response.get(name) for name in HEADERS},
            "metadata": {name: value for name, value in metadata.items() if name not in TOOL_METADATA},
            "tags": sorted(tags, key=lambda tag: tag["Key"]),
            "encryption": response.get("ServerSideEncryption"),
            **self.lock(key),
        }

    def lock(self, key: str) -> Properties:
        """Asks for the lock by name, because a read omits it without an error if a permission is missing."""
        retention = self._lock_part(self.s3.get_object_retention, key).get("Retention", {})
        legal_hold = self._lock_part(self.s3.get_object_legal_hold, key).get("LegalHold", {})

        now = datetime.now(UTC)
        is_retained = retention.get("RetainUntilDate", now) > now
        return {
            "retention": retention if is_retained else None,
            "legal hold": legal_hold.get("Status", "OFF"),
        }

    def _lock_part(self, request: Any, key: str) -> Any:
        try:
            return request(Bucket=self.name, Key=key)
        except ClientError as error:
            # The bucket has no object lock, or the object has no such lock.
            if error.response["Error"]["Code"] in ("InvalidRequest", "NoSuchObjectLockConfiguration"):
                return {}
            raise

    def repair(self, key: str, name: str, value: Any) -> bool:
        """Sets one property, and returns whether a request can. The server refuses to weaken a retention."""
        target = {"Bucket": self.name, "Key": key}
        if name == "tags":
            self.s3.put_object_tagging(**target, Tagging={"TagSet": value})
        elif name == "legal hold":
            self.s3.put_object_legal_hold(**target, LegalHold={"Status": value})
        elif name == "retention" and value:
            self.s3.put_object_retention(**target, Retention=value)
        else:
            return False
        return True


def is_kept(name: str, original: Any, copy: Any) -> bool:
    if name == "encryption":
        return bool(copy or not original)
    if name == "retention" and original and copy:
        # Some tools copy the date in whole seconds.
        gap = original["RetainUntilDate"] - copy["RetainUntilDate"]
        return bool(original["Mode"] == copy["Mode"] and abs(gap.total_seconds()) < 1)
    return bool(original == copy)


def compare(old: Bucket, new: Bucket, key: str, repairs: bool) -> list[str]:
    """Returns the differences of one key."""
    try:
        original = old.read(key)
        copy = new.read(key)
        if original is None or copy is None:
            return [] if original is copy else ["is missing" if copy is None else "is only in the copy"]

        differing = [name for name in original if not is_kept(name, original[name], copy[name])]
        if repairs:
            differing = [name for name in differing if not new.repair(key, name, original[name])]
        return [f"{name} is {copy[name]!r}, not {original[name]!r}" for name in differing]
    except (BotoCoreError, ClientError) as error:
        return [f"can't be compared or repaired: {error}"]


def count_differences(old: Bucket, new: Bucket, repairs: bool) -> tuple[int, int]:
    """Prints all differences, and returns the number of keys and of those that differ."""
    keys = (key for key, _ in itertools.groupby(heapq.merge(old.keys(), new.keys())))
    total = 0
    different = 0

    with ThreadPoolExecutor(KEYS_AT_ONCE) as pool:
        while batch := list(itertools.islice(keys, KEYS_PER_BATCH)):
            outcomes = pool.map(lambda key: compare(old, new, key, repairs), batch)
            for key, differences in zip(batch, outcomes, strict=True):
                for difference in differences:
                    print(f"{key!r}: {difference}", flush=True)
                different += bool(differences)
            total += len(batch)
    return total, different


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="the original, as PROFILE/BUCKET")
    parser.add_argument("new", help="the copy, as PROFILE/BUCKET")
    parser.add_argument("--repair", action="store_true", help="copy tags, retentions and legal holds")
    arguments = parser.parse_args()

    try:
        total, different = count_differences(Bucket(arguments.old), Bucket(arguments.new), arguments.repair)
    except (BotoCoreError, ClientError) as error:
        sys.exit(f"error: {error}")

    print(f"{different} of {total} keys differ")
    sys.exit(1 if different else 0)


if __name__ == "__main__":
    main()
