"""The boto3 programs of the manual's page on DynamoDB print what they say."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import REPOSITORY, dev_cluster

# Only the environment of the slow tests has boto3.
pytestmark = pytest.mark.slow

#: The page creates this table with the AWS CLI, whose commands the acceptance tests run.
CREATE_TABLE = """
import boto3

boto3.client("dynamodb").create_table(
    TableName="orders",
    BillingMode="PAY_PER_REQUEST",
    AttributeDefinitions=[
        {"AttributeName": "customer", "AttributeType": "S"},
        {"AttributeName": "id", "AttributeType": "N"},
    ],
    KeySchema=[{"AttributeName": "customer", "KeyType": "HASH"}, {"AttributeName": "id", "KeyType": "RANGE"}],
)
"""


def test_the_programs_print_what_their_comments_say(tmp_path: Path) -> None:
    page = (REPOSITORY / "docs/using/dynamodb.md").read_text()
    program = "\n".join([CREATE_TABLE, *re.findall(r"```python\n(.*?)```", page, re.DOTALL)])
    promised = re.findall(r"print\(.*\) +# (.*)", program)

    # boto3 must not fall back to Amazon, or to the profile of the user who runs the test.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    environment |= {
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "NO_PROXY": "127.0.0.1",
    }
    script = '. rondel-dev/dynamodb.env && : "${AWS_ENDPOINT_URL:?}" && exec "$@"'
    command = ["sh", "-c", script, "sh", sys.executable, "-c", program]

    with dev_cluster(tmp_path, 1, "--dynamodb"):
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120
        )

    assert done.returncode == 0, done.stderr
    assert promised
    assert done.stdout.splitlines() == promised
