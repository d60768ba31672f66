"""The driver of the blocking client, the asyncio client or boto3. `drivers` describes its protocol."""

import asyncio
import contextlib
import json
import random
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import rondel

from ..polling import wait_until
from .stores import BUCKET, Operation

#: More than the workload has calls under way.
THREADS = 128
#: boto3 would wait 60 s for each attempt, and so outlast almost every pause.
AWS_TIMEOUT_S = 4


class Command(NamedTuple):
    id: int
    route: str
    store: str
    key: str
    operation: Operation
    argument: int


class RondelCalls:
    errors = (rondel.RondelError,)

    def __init__(self, connect: Callable[..., Any], routes: dict[str, list[str]]) -> None:
        self._clients = {
            route: connect([f"http://{address}" for address in addresses], discover=route == "direct")
            for route, addresses in routes.items()
        }
        self._is_blocking = connect is rondel.connect

    async def call(self, command: Command) -> Any:
        result = await (
            asyncio.to_thread(self._start, command) if self._is_blocking else self._start(command)
        )
        if not isinstance(result, rondel.Entry):
            return result
        return {"value": result.value, "expires_at": result.expires_at and result.expires_at.timestamp()}

    def _start(self, command: Command) -> Any:
        _, route, store, key, operation, argument = command
        # The last read of an ordinary key asks every replica.
        quorums = {"r": "all", "pr": "all"} if route == "all replicas" else {}
        client = self._clients["direct" if quorums else route]
        bucket = client.bucket(BUCKET, type=store, resolver=rondel.newest_wins, **quorums)

        match operation:
            case "get":
                return bucket.get(key)
            case "put":
                return bucket.set(key, argument)
            case "delete":
                return bucket.delete(key)
            case "touch":
                return bucket.touch(key, argument)
            case "add":
                return bucket.add(key, argument, idempotency_key=f"{key}-{argument}")


class AwsCalls:
    def __init__(self, routes: dict[str, dict[str, list[str]]]) -> None:
        import boto3
        from botocore.config import Config
        from botocore.exceptions import BotoCoreError, ClientError

        self.errors = (BotoCoreError, ClientError)
        config = Config(read_timeout=AWS_TIMEOUT_S, connect_timeout=AWS_TIMEOUT_S)
        self._clients = {
            (api, route): [boto3.client(api, endpoint_url=f"http://{at}", config=config) for at in addresses]
            for api in routes
            for route, addresses in routes[api].items()
        }
        create_bucket_and_table(
            self._clients["s3", "direct"], self._clients["dynamodb", "direct"], self.errors
        )

    async def call(self, command: Command) -> Any:
        client = random.choice(self._clients[command.store, command.route])
        return await asyncio.to_thread(_call_s3 if command.store == "s3" else _call_dynamodb, client, command)


def create_bucket_and_table(s3: list[Any], dynamodb: list[Any], errors: tuple[type[Exception], ...]) -> None:
    """Returns once the nodes of all these boto3 clients serve both."""
    s3[0].create_bucket(Bucket=BUCKET)
    dynamodb[0].create_table(
        TableName=BUCKET,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )

    def is_served() -> bool:
        try:
            for client in s3:
                client.head_bucket(Bucket=BUCKET)
            for client in dynamodb:
                client.get_item(TableName=BUCKET, Key={"id": {"S": "absent"}})
        except errors:
            return False
        return True

    wait_until("all nodes serve the bucket and the table", is_served)


def _call_s3(client: Any, command: Command) -> Any:
    at = {"Bucket": BUCKET, "Key": command.key}
    if command.operation == "put":
        client.put_object(**at, Body=str(command.argument).encode())
    elif command.operation == "delete":
        client.delete_object(**at)
    else:
        with contextlib.suppress(client.exceptions.NoSuchKey):
            return {"value": int(client.get_object(**at)["Body"].read())}
    return None


def _call_dynamodb(client: Any, command: Command) -> Any:
    key = {"id": {"S": command.key}}
    number = {"N": str(command.argument)}
    if command.operation == "put":
        client.put_item(TableName=BUCKET, Item=key | {"n": number})
    elif command.operation == "delete":
        client.delete_item(TableName=BUCKET, Key=key)
    elif command.operation == "add":
        values = {":by": number}
        client.update_item(
            TableName=BUCKET, Key=key, UpdateExpression="ADD n :by", ExpressionAttributeValues=values
        )
    elif item := client.get_item(TableName=BUCKET, Key=key, ConsistentRead=True).get("Item"):
        return {"value": int(item["n"]["N"])}
    return None


async def _answer(calls: RondelCalls | AwsCalls, command: Command) -> None:
    try:
        answer = {"result": await calls.call(command)}
    except calls.errors as error:
        answer = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(answer | {"id": command.id}), flush=True)


async def _serve(client: str, routes: Any) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    connect = rondel.connect if client == "python" else rondel.connect_async
    calls = AwsCalls(routes) if client == "boto3" else RondelCalls(connect, routes)
    print("ready", flush=True)

    commands = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(commands), sys.stdin
    )
    async with asyncio.TaskGroup() as tasks:
        async for line in commands:
            tasks.create_task(_answer(calls, Command(**json.loads(line))))


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], json.loads(sys.argv[2])))
