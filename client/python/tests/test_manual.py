"""The examples of the manual and of both READMEs print what they say."""

import contextlib
import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import BUCKET_TYPES
from dev_cluster import PACKAGE, REPOSITORY, DevCluster, dev_cluster


def run_examples(page: str, cluster: DevCluster) -> tuple[list[str], list[str]]:
    """Runs a page's examples as one program. Returns what it printed, and what its comments promise."""
    program = "\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    done = subprocess.run(
        [sys.executable, "-c", program], env=cluster.environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines(), re.findall(r"print\(.*\) +# (.*)", program)


@pytest.mark.parametrize(
    "page",
    [
        "docs/using/clients.md",
        "docs/using/python.md",
        "docs/using/ranges.md",
        "docs/using/recipes.md",
        "docs/using/transactions.md",
        "README.md",
    ],
)
def test_the_manual_is_true(cluster: DevCluster, page: str) -> None:
    printed, promised = run_examples((REPOSITORY / page).read_text(), cluster)
    assert promised
    assert printed == promised


def test_the_package_readme_is_true(cluster: DevCluster) -> None:
    printed, _ = run_examples((PACKAGE / "README.md").read_text(), cluster)
    assert printed == ["{'items': ['tea', 'milk']}"]


@pytest.mark.slow
def test_the_released_examples_run_unchanged(tmp_path: Path) -> None:
    released = PACKAGE / "tests/released"
    # Their bucket names are those of today's manual.
    with dev_cluster(tmp_path, nodes=1) as cluster:
        for name in ("strong", "locks", "counters", "sets", "maps"):
            cluster.run("bucket-type", "create", name, BUCKET_TYPES[name], "--activate")

        printed, promised = run_examples((released / "manual.md").read_text(), cluster)
        assert promised
        assert printed == promised

        def run(program: str, *arguments: str) -> str:
            command = [sys.executable, str(released / program), *arguments]
            return subprocess.check_output(command, env=cluster.environment, cwd=tmp_path, text=True)

        assert run("cart.py", "--items", "20") == "added 20 items, and the cart has 20\n"
        run("mirror.py", "drinks", "mirror.db", "--feed", "mirror", "--idle", "0")

    with contextlib.closing(sqlite3.connect(tmp_path / "mirror.db")) as database:
        assert sorted(database.execute("SELECT key FROM objects")) == [("a",), ("b",)]
