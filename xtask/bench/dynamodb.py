"""Measures the CPU time of DynamoDB's API beside a consistent bucket, and the lag of streams and indexes.

    python3 xtask/bench/dynamodb.py --rondel target/release/rondel

The CPU time of the three nodes comes from /proc, so this needs Linux.
"""

import argparse
import contextlib
import hashlib
import hmac
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from feeds import cpu_us
from search import production_threads, running, wait_until

CONNECTIONS = 64
REQUESTS = 6400
BATCH_ITEMS = 25
LAG_WRITES = 500
LAG_PAUSE_S = 0.02
LAG_PATIENCE_S = 120
VALUE = "x" * 1000
KEY_SCHEMA = [{"AttributeName": "pk", "KeyType": "HASH"}, {"AttributeName": "sk", "KeyType": "RANGE"}]


class NodeClient:
    """Connections to one node. An SDK would take more CPU time than the nodes do."""

    def __init__(self, cluster: dict[str, Any], index: int) -> None:
        self.cluster = cluster
        self.node = cluster["nodes"][index % len(cluster["nodes"])]
        self.tables = HTTPConnection(self.node["dynamodb"])
        self.buckets = HTTPConnection(self.node["http"])

    def call(self, operation: str, service: str = "DynamoDB", **fields: object) -> Any:
        body = json.dumps(fields).encode()
        headers = {
            "content-type": "application/x-amz-json-1.0",
            "host": self.node["dynamodb"],
            "x-amz-date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
            "x-amz-target": f"{service}_20120810.{operation}",
        }
        headers["authorization"] = self.sign(headers, body)

        self.tables.request("POST", "/", body, headers)
        return json.loads(read_response(self.tables))

    def sign(self, headers: dict[str, str], body: bytes) -> str:
        names = ";".join(headers)
        lines = [f"{name}:{value}" for name, value in headers.items()]
        canonical = "\n".join(["POST", "/", "", *lines, "", names, hashlib.sha256(body).hexdigest()])
        digest = hashlib.sha256(canonical.encode()).hexdigest()

        date = headers["x-amz-date"]
        scope = f"{date[:8]}/us-east-1/dynamodb/aws4_request"
        signature = f"AWS4{self.cluster['s3_secret_key']}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")

        credential = f"{self.cluster['s3_access_key']}/{scope}"
        return f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature.hex()}"

    def call_bucket(self, method: str, number: int, body: bytes | None = None) -> None:
        self.buckets.request(
            method, f"/types/strong/buckets/b/keys/{number}", body, {"Content-Type": "text/plain"}
        )
        read_response(self.buckets)

    def create_table(self, name: str, *, stream: bool = False, index: bool = False) -> None:
        types = {"pk": "S", "sk": "N"}
        options: dict[str, object] = {}
        if stream:
            options["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
        if index:
            types["team"] = "S"
            schema = [{"AttributeName": "team", "KeyType": "HASH"}, KEY_SCHEMA[1]]
            options["GlobalSecondaryIndexes"] = [
                {"IndexName": "teams", "KeySchema": schema, "Projection": {"ProjectionType": "ALL"}}
            ]

        options["AttributeDefinitions"] = [
            {"AttributeName": key, "AttributeType": types[key]} for key in types
        ]
        self.call(
            "CreateTable",
            "DynamoDB",
            TableName=name,
            KeySchema=KEY_SCHEMA,
            BillingMode="PAY_PER_REQUEST",
            **options,
        )

    def put(self, table: str, number: int) -> None:
        self.call("PutItem", TableName=table, Item=item_of(str(number), number))

    def query(self, table: str, first: int, *, index: bool = False, limit: int = 10) -> list[int]:
        options = {"IndexName": "teams"} if index else {}
        page = self.call(
            "Query",
            TableName=table,
            KeyConditionExpression=f"{'team' if index else 'pk'} = :all AND sk >= :first",
            ExpressionAttributeValues={":all": {"S": "all"}, ":first": {"N": str(first)}},
            Limit=limit,
            **options,
        )
        return [int(item["sk"]["N"]) for item in page["Items"]]


def read_response(connection: HTTPConnection) -> bytes:
    response = connection.getresponse()
    body = response.read()
    if response.status >= 300:
        raise OSError(f"{response.status} {body[:200]!r}")
    return body


def item_of(partition: str, number: int) -> dict[str, object]:
    return {"pk": {"S": partition}, "sk": {"N": str(number)}, "team": {"S": "all"}, "text": {"S": VALUE}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rondel", required=True)
    parser.add_argument("--collection", type=int, default=1_000_000, help="items of the large collection")
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:

        def words(line: str) -> list[str]:
            return [arguments.rondel, *line.split(), "--dir", directory]

        def command(line: str) -> None:
            subprocess.run(words(line), check=True, capture_output=True)

        with running(words("dev --nodes 3 --dynamodb --base-port 27000") + production_threads()):
            cluster_file = Path(directory, "cluster.json")
            wait_until(lambda: "s3_access_key" in cluster_file.read_text())
            cluster = json.loads(cluster_file.read_text())
            command("bucket-type create strong consistent=true --activate")

            measure_costs(cluster, arguments.collection)
            measure_lag(cluster, "healthy", lambda: None)
            measure_lag(cluster, "killed", lambda: command(f"dev kill {cluster['nodes'][2]['name']}"))


def measure_costs(cluster: dict[str, Any], collection: int) -> None:
    pids = [node["pid"] for node in cluster["nodes"]]

    def measure(name: str, request: Callable[[NodeClient, int], object], count: int = REQUESTS) -> None:
        def run_connection(index: int) -> None:
            client = NodeClient(cluster, index)
            for number in range(index, count, CONNECTIONS):
                request(client, number)

        before_us = cpu_us(pids)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(run_connection, range(CONNECTIONS)))
        wait_until_idle(pids)
        print(f"{name}: {(cpu_us(pids) - before_us) / count:.0f} µs", flush=True)

    def get(client: NodeClient, number: int) -> object:
        key = {"pk": {"S": str(number)}, "sk": {"N": str(number)}}
        return client.call("GetItem", TableName="plain", Key=key, ConsistentRead=True)["Item"]

    def load_batch(client: NodeClient, batch: int) -> None:
        numbers = range(batch * BATCH_ITEMS, (batch + 1) * BATCH_ITEMS)
        pending = {"plain": [{"PutRequest": {"Item": item_of("all", number)}} for number in numbers]}
        while pending:
            pending = client.call("BatchWriteItem", RequestItems=pending)["UnprocessedItems"]

    def measure_query(name: str, table: str, items: int) -> None:
        queries = REQUESTS // 4
        stride = (items - 10) / queries
        index = table == "indexed"
        measure(
            name, lambda client, number: client.query(table, int(number * stride), index=index)[9], queries
        )

    admin = NodeClient(cluster, 0)
    admin.create_table("plain")
    admin.create_table("streamed", stream=True)
    admin.create_table("indexed", index=True)
    measure("warm-up", lambda client, number: client.put("plain", REQUESTS + number))

    measure("bucket put", lambda client, number: client.call_bucket("PUT", number, VALUE.encode()))
    measure("bucket get", lambda client, number: client.call_bucket("GET", number))
    measure("PutItem", lambda client, number: client.put("plain", number))
    measure("GetItem", get)
    measure("PutItem with a stream", lambda client, number: client.put("streamed", number))
    measure("PutItem with a global index", lambda client, number: client.put("indexed", number))
    measure_query("Query of a global index", "indexed", REQUESTS)
    for items in (1000, collection):
        measure(f"BatchWriteItem of {BATCH_ITEMS}", load_batch, items // BATCH_ITEMS)
        measure_query(f"Query in {items} items", "plain", items)


def wait_until_idle(pids: list[int]) -> None:
    """Waits for the background work that requests have left, which is part of their cost."""
    while True:
        before_us = cpu_us(pids)
        time.sleep(0.5)
        if cpu_us(pids) - before_us <= 30_000:
            return


def measure_lag(cluster: dict[str, Any], table: str, interrupt: Callable[[], None]) -> None:
    """Times each write from its acknowledgement until a reader on another node sees it."""
    writer = NodeClient(cluster, 0)
    writer.create_table(table, stream=True, index=True)

    acknowledged: dict[int, float] = {}
    with ThreadPoolExecutor() as pool:
        readers = {
            "stream": pool.submit(time_arrivals, poll_stream(NodeClient(cluster, 1), table)),
            "index": pool.submit(time_arrivals, poll_index(NodeClient(cluster, 1), table)),
        }
        for number in range(LAG_WRITES):
            while number not in acknowledged:
                with contextlib.suppress(OSError):
                    writer.put(table, number)
                    acknowledged[number] = time.monotonic()
            if number == LAG_WRITES // 2:
                interrupt()
            time.sleep(LAG_PAUSE_S)

    for name, reader in readers.items():
        lags = [arrival - acknowledged[number] for number, arrival in reader.result().items()]
        print(
            f"{table}, {name} lag: p99 {statistics.quantiles(lags, n=100)[98]:.2f} s, most {max(lags):.2f} s"
        )


def time_arrivals(polls: Iterator[list[int]]) -> dict[int, float]:
    deadline = time.monotonic() + LAG_PATIENCE_S
    arrivals: dict[int, float] = {}
    while len(arrivals) < LAG_WRITES:
        if time.monotonic() > deadline:
            raise TimeoutError(f"only {len(arrivals)} of {LAG_WRITES} writes arrived")
        for number in next(polls):
            arrivals.setdefault(number, time.monotonic())
        time.sleep(LAG_PAUSE_S)
    return arrivals


def poll_index(client: NodeClient, table: str) -> Iterator[list[int]]:
    missing = set(range(LAG_WRITES))
    while True:
        numbers: list[int] = []
        with contextlib.suppress(OSError):
            numbers = client.query(table, min(missing), index=True, limit=LAG_WRITES)
        missing.difference_update(numbers)
        yield numbers


def poll_stream(client: NodeClient, table: str) -> Iterator[list[int]]:
    def call(operation: str, **fields: object) -> Any:
        return client.call(operation, "DynamoDBStreams", **fields)

    stream = client.call("DescribeTable", TableName=table)["Table"]["LatestStreamArn"]
    shards = call("DescribeStream", StreamArn=stream)["StreamDescription"]["Shards"]
    iterators = [
        call(
            "GetShardIterator", StreamArn=stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        for shard in shards
    ]

    while True:
        numbers: list[int] = []
        for position, iterator in enumerate(iterators):
            with contextlib.suppress(OSError):
                page = call("GetRecords", ShardIterator=iterator)
                iterators[position] = page["NextShardIterator"]
                numbers += [int(record["dynamodb"]["Keys"]["sk"]["N"]) for record in page["Records"]]
        yield numbers


if __name__ == "__main__":
    main()
