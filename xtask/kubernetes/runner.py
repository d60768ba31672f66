"""Tests the Helm chart on a real control plane. $RONDEL names the binary, by default the debug build."""

import argparse
import os
import pickle
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from netns import sandbox

from . import by_hand, programs, scenarios
from .image import NEW_TAG, OLD_TAG, Build

TESTS = {"lifecycle": scenarios.lifecycle, "backup": scenarios.backup, "upgrade": scenarios.upgrade}
IN_CI = ["lifecycle", "backup"]


def main() -> int:
    options = _parse_options()
    builds = {NEW_TAG: _build(Path(os.getenv("RONDEL", sandbox.TARGET / "debug/rondel")), options.deploy)}
    if options.from_program:
        builds[OLD_TAG] = _build(options.from_program, options.from_deploy)
    if os.geteuid() != 0:
        sys.exit("error: run this as root, which it needs to run the pods as their own user")

    # An exception makes `subprocess.run` end the sandbox.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.run:
        stdin = os.dup(0)
        os.set_inheritable(stdin, True)
        job = partial(by_hand.run, builds, not options.no_topology_labels, options.run, Path.cwd(), stdin)
        return 0 if _run(f"by-hand-{os.getpid()}", job) else 1

    passed = [_run(name, partial(TESTS[name], builds)) for name in options.tests or IN_CI]
    return 0 if all(passed) else 1


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="xtask/kubernetes/check", description=__doc__)
    parser.add_argument("tests", nargs="*", help=f"{', '.join(TESTS)}; by default {' and '.join(IN_CI)}")
    parser.add_argument(
        "--deploy",
        type=Path,
        default=sandbox.REPOSITORY / "deploy",
        metavar="DIR",
        help="another deploy/ to test",
    )
    parser.add_argument("--from-program", type=Path, metavar="FILE", help="the binary to upgrade from")
    parser.add_argument("--from-deploy", type=Path, metavar="DIR", help="the deploy/ to upgrade from")
    manual = parser.add_argument_group("by hand", by_hand.__doc__)
    manual.add_argument("--no-topology-labels", action="store_true", help="give pods no zone label")
    manual.add_argument("--run", nargs=argparse.REMAINDER, help="the command, such as bash")
    options = parser.parse_args()

    if unknown := [name for name in options.tests if name not in TESTS]:
        parser.error(f"there is no test {unknown[0]}; choose from {', '.join(TESTS)}")
    earlier = (options.from_program, options.from_deploy)
    if ("upgrade" in options.tests or any(earlier)) and not all(earlier):
        parser.error("an upgrade needs both --from-program and --from-deploy")
    if options.run == [] or (options.run and options.tests):
        parser.error("--run needs a command, and no tests")
    if options.no_topology_labels and not options.run:
        parser.error("--no-topology-labels needs --run")
    return options


def _build(program: Path, deploy: Path) -> Build:
    build = Build(program.resolve(), deploy.resolve())
    if not build.program.is_file():
        sys.exit(f"error: there is no {program}: build it, or name another binary")
    if not build.chart.is_dir():
        sys.exit(f"error: there is no chart in {build.chart}")
    return build


def _run(name: str, job: Callable[[], None]) -> bool:
    """Runs a job in a sandbox. Unlike `sandbox.run`, this leaves it the terminal."""
    directory = sandbox.TARGET / "kubernetes" / name
    # No other variable may pass: KUBECONFIG could name a real cluster.
    variables = {
        key: os.environ[key] for key in ("PYTHONPATH", "LD_LIBRARY_PATH", "TERM") if key in os.environ
    }
    variables |= {"PATH": programs.search_path(), "HOME": str(directory)}
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)

    began_at = time.monotonic()
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    command = [*unshare, sys.executable, "-Bum", sandbox.__name__]
    result = subprocess.run(
        command, input=pickle.dumps(job), cwd=directory, env=variables, close_fds=False, umask=0o022
    )

    if result.returncode != 0:
        print(f"{name}: FAILED; its logs and data are in {directory}", flush=True)
        return False
    shutil.rmtree(directory)
    print(f"{name}: passed in {time.monotonic() - began_at:.0f} s", flush=True)
    return True


if __name__ == "__main__":
    sys.exit(main())
