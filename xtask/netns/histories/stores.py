"""The kinds of keys that a run writes, and the clients that can call on each."""

from typing import Literal, NamedTuple, TypeAlias

Operation: TypeAlias = Literal["get", "put", "delete", "touch", "add"]

#: The name of every bucket and table.
BUCKET = "histories"
#: Without primary quorums that overlap, an ordinary bucket may answer from fallbacks alone.
BUCKET_TYPES = {
    "siblings": ["allow_mult=true", "pr=2", "pw=2"],
    "last_write_wins": ["last_write_wins=true", "pr=2", "pw=2"],
    "consistent": ["consistent=true"],
}

OUR_CLIENTS = ("python", "asyncio", "typescript", "rust")


class Store(NamedTuple):
    """A bucket type or an AWS API, and the writes that its keys get."""

    name: str
    #: Each write is a random one of these. The first creates a value.
    writes: tuple[Operation, ...]
    clients: tuple[str, ...]
    is_linearizable: bool

    def clients_for(self, operation: Operation) -> list[str]:
        # The Rust client has no touch, and no resolver that lets a newer delete beat an older sibling.
        rust_lacks_it = operation == "touch" or (operation == "get" and self.name == "siblings")
        return [client for client in self.clients if client != "rust" or not rust_lacks_it]


STORES = (
    Store("siblings", ("put", "put", "delete", "touch"), OUR_CLIENTS, is_linearizable=False),
    Store("last_write_wins", ("put", "put", "delete", "touch"), OUR_CLIENTS, is_linearizable=False),
    Store("consistent", ("put", "put", "delete", "touch"), OUR_CLIENTS, is_linearizable=True),
    Store("consistent", ("add",), OUR_CLIENTS, is_linearizable=True),
    Store("s3", ("put", "put", "delete"), ("boto3",), is_linearizable=True),
    Store("dynamodb", ("put", "put", "delete"), ("boto3",), is_linearizable=True),
    Store("dynamodb", ("add",), ("boto3",), is_linearizable=True),
)
