"""The clients of S3 and DynamoDB. boto3 does not retry here, and a failed request is always in doubt."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from ..histories.python_driver import create_bucket_and_table
from ..histories.stores import BUCKET
from .cluster import MIB, LimitedCluster
from .ledger import ABSENT, value_of, version_of
from .load import REQUEST_ERRORS, Client
from .registers import RegisterClient

TIMEOUT_S = 10
PART_BYTES = 5 * MIB


def clients(cluster: LimitedCluster, access_key: dict[str, str], seed: int) -> list[Client]:
    os.environ.update(access_key, AWS_EC2_METADATA_DISABLED="true", AWS_DEFAULT_REGION="us-east-1")
    config = Config(read_timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S, retries={"total_max_attempts": 1})

    def connect(api: str) -> list[Any]:
        urls = [f"http://{ip}:{port}" for ip, port in cluster.addresses(api)]
        return [boto3.client(api, endpoint_url=url, config=config) for url in urls]

    s3 = connect("s3")
    dynamodb = connect("dynamodb")
    create_bucket_and_table(s3, dynamodb, REQUEST_ERRORS)
    return [S3(s3, seed), Multipart(s3, seed), DynamoDb(dynamodb, seed)]


class AwsClient(RegisterClient):
    """Stays with a node until a request fails, in place of a load balancer."""

    def __init__(self, nodes: list[Any], seed: int) -> None:
        super().__init__(seed)
        self._nodes = self.random.sample(nodes, len(nodes))

    @contextmanager
    def node(self) -> Iterator[Any]:
        try:
            yield self._nodes[0]
        except REQUEST_ERRORS:
            self._nodes.append(self._nodes.pop(0))
            raise


class S3(AwsClient):
    name = "s3"
    weight = 4.0
    key_count = 100
    size = 4096

    def get(self, key: str) -> tuple[int, bool]:
        with self.node() as s3:
            try:
                return version_of(key, s3.get_object(**self.at(key))["Body"].read(), self.size), True
            except ClientError as error:
                # Threads can race to create `s3.exceptions.NoSuchKey`, and get different classes.
                if error.response["Error"]["Code"] != "NoSuchKey":
                    raise
        return ABSENT, False

    def put(self, key: str, version: int, context: bool) -> None:
        with self.node() as s3:
            s3.put_object(**self.at(key), Body=value_of(key, version, self.size))

    def delete(self, key: str, context: bool) -> None:
        with self.node() as s3:
            s3.delete_object(**self.at(key))

    def at(self, key: str) -> dict[str, str]:
        return {"Bucket": BUCKET, "Key": f"{self.name}/{key}"}


class Multipart(S3):
    name = "multipart"
    weight = 0.02
    write_share = 1.0
    key_count = 2
    size = PART_BYTES + 4096

    def put(self, key: str, version: int, context: bool) -> None:
        value = value_of(key, version, self.size)
        with self.node() as s3:
            # A failed upload would keep its parts for good.
            for failed in s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", []):
                s3.abort_multipart_upload(Bucket=BUCKET, Key=failed["Key"], UploadId=failed["UploadId"])

            upload = self.at(key) | {"UploadId": s3.create_multipart_upload(**self.at(key))["UploadId"]}
            parts = [
                {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
                for number, body in enumerate([value[:PART_BYTES], value[PART_BYTES:]], start=1)
            ]
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


class DynamoDb(AwsClient):
    name = "dynamodb"
    weight = 8

    def get(self, key: str) -> tuple[int, bool]:
        with self.node() as dynamodb:
            item = dynamodb.get_item(TableName=BUCKET, Key={"id": {"S": key}}).get("Item")
        return (version_of(key, item["value"]["B"]), True) if item else (ABSENT, False)

    def put(self, key: str, version: int, context: bool) -> None:
        with self.node() as dynamodb:
            dynamodb.put_item(
                TableName=BUCKET, Item={"id": {"S": key}, "value": {"B": value_of(key, version)}}
            )

    def delete(self, key: str, context: bool) -> None:
        with self.node() as dynamodb:
            dynamodb.delete_item(TableName=BUCKET, Key={"id": {"S": key}})
