"""The examples of the manual and of both READMEs print what they say."""

import re
import subprocess
import sys

import pytest
from dev_cluster import PACKAGE, REPOSITORY, DevCluster


def run_examples(page: str, cluster: DevCluster) -> tuple[list[str], list[str]]:
    """Runs a page's examples as one program. Returns what it printed, and what its comments promise."""
    program = "\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    done = subprocess.run(
        [sys.executable, "-c", program], env=cluster.environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines(), re.findall(r"print\(.*\) +# (.*)", program)


@pytest.mark.parametrize("page", ["docs/using/python.md", "docs/using/transactions.md", "README.md"])
def test_the_manual_is_true(cluster: DevCluster, page: str) -> None:
    printed, promised = run_examples((REPOSITORY / page).read_text(), cluster)
    assert promised
    assert printed == promised


def test_the_package_readme_is_true(cluster: DevCluster) -> None:
    printed, _ = run_examples((PACKAGE / "README.md").read_text(), cluster)
    assert printed == ["{'items': ['tea', 'milk']}"]
