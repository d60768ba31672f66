"""Tests real nodes in network namespaces. $RONDEL names the binary, by default the debug build."""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from . import sandbox, scenarios
from .sandbox import REPOSITORY, TARGET
from .starvation import starvation
from .upgrade import upgrade

# The tests mostly wait, but each runs three nodes.
PARALLEL_TESTS_MAX = 3

# A test that sets up its own network, given the binary.
Job = Callable[[Path], None]


def main() -> int:
    tests = {_name(test): test for test in scenarios.IN_CI + scenarios.IN_SOAK}
    parser = argparse.ArgumentParser(prog="xtask/netns/check", description=__doc__)
    parser.add_argument(
        "tests", nargs="*", help=f"{', '.join(tests)}, upgrade or starvation; by default those of CI"
    )
    parser.add_argument("--release", action="store_true", help="build and test the release binary")
    earlier = parser.add_mutually_exclusive_group()
    earlier.add_argument("--from-program", type=_program, metavar="FILE", help="the binary to upgrade from")
    earlier.add_argument(
        "--from",
        dest="from_program",
        type=_program_of_commit,
        metavar="COMMIT",
        help="upgrade from the binary that `cargo xtask upgrade --from COMMIT` has built",
    )
    options = parser.parse_args()

    names = list(dict.fromkeys(options.tests or map(_name, scenarios.IN_CI)))
    if ("upgrade" in names) != bool(options.from_program):
        parser.error("the test `upgrade`, and no other, needs --from or --from-program")
    if "starvation" in names and len(names) > 1:
        parser.error("the test `starvation` takes all CPUs, so run it alone")
    tests["upgrade"] = partial(upgrade, options.from_program)
    jobs: dict[str, Job] = {name: partial(scenarios.run, test) for name, test in tests.items()}
    jobs["starvation"] = starvation
    if unknown := [name for name in names if name not in jobs]:
        parser.error(f"there is no test {unknown[0]}; choose from {', '.join(jobs)}")

    program = _build_release() if options.release else _program(os.getenv("RONDEL", TARGET / "debug/rondel"))
    with ThreadPoolExecutor(PARALLEL_TESTS_MAX) as executor:
        passed = list(executor.map(lambda name: _run(name, jobs[name], program), names))
    return 0 if all(passed) else 1


def _run(name: str, job: Job, program: Path) -> bool:
    began_at = time.monotonic()
    passed = sandbox.run(name, partial(job, program))
    print(f"{name}: {'passed' if passed else 'FAILED'} in {time.monotonic() - began_at:.0f} s", flush=True)
    return passed


def _name(test: scenarios.Scenario) -> str:
    return test.__name__.replace("_", "-")


def _program(path: str | Path, advice: str = "build it, or name another binary") -> Path:
    if not Path(path).is_file():
        sys.exit(f"error: there is no {path}: {advice}")
    return Path(path).resolve()


def _program_of_commit(revision: str) -> Path:
    command = ["git", "rev-parse", "--verify", "--quiet", "--end-of-options", f"{revision}^{{commit}}"]
    commit = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True).stdout.strip()
    if not commit:
        sys.exit(f"error: git knows no revision {revision}")

    program = REPOSITORY / "target/upgrade" / commit / "target/release/rondel"
    return _program(program, f"run `cargo xtask upgrade --from {revision}` first")


def _build_release() -> Path:
    # Cargo sets these for xtask. Build scripts would see them as a change, and run again.
    inherited = ("CARGO_PKG_", "CARGO_MANIFEST_")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(inherited)}
    command = ["cargo", "build", "--release", "--locked", "--package", "rondel"]
    subprocess.run(command, cwd=REPOSITORY, env=variables, check=True)
    return TARGET / "release/rondel"


if __name__ == "__main__":
    sys.exit(main())
