"""Runs five nodes for hours under load, faults and operations, and checks answers, alerts and resources."""

import argparse
import random
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

from .. import sandbox
from . import cgroups
from .cluster import HOSTS, MEMORY_LIMIT_BYTES
from .events import EVENTS
from .run import FULL_MINUTES, FULL_OBJECTS, Plan, run

#: Three replicas, the backup and its temporary files, and the share of the node that joins.
DISK_BYTES_PER_OBJECT = 2000


def main() -> int:
    options = _parse_options()
    directory = (options.keep or sandbox.TARGET / "netns" / f"endurance-{options.seed}").resolve()
    if not options.keep:
        shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        sys.exit(f"error: {directory} is not empty")

    disk = shutil.disk_usage(directory)
    if disk.free - options.objects * DISK_BYTES_PER_OBJECT < disk.total / 10:
        print("warning: the run may leave under a tenth of the disk free, and so fire RondelDiskNearlyFull")

    program = options.program
    rules = sandbox.REPOSITORY / "deploy/prometheus/alerts.yml"
    if options.package:
        subprocess.run(["dpkg-deb", "-x", options.package, directory / "package"], check=True)
        program = directory / "package/usr/bin/rondel"
        rules = directory / "package/usr/share/rondel/prometheus/alerts.yml"

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit(f"interrupted; the logs and data are in {directory}"))
    with cgroups.create(HOSTS, MEMORY_LIMIT_BYTES) as groups:
        plan = Plan(
            program, rules, options.minutes, options.objects, options.rate, options.events, options.seed
        )
        if sandbox.run_in(directory, partial(run, plan, groups)).returncode != 0:
            print(f"the report, logs and data are in {directory}")
            return 1

    for bulky in [*directory.glob("node?"), directory / "backups"] if options.keep else [directory]:
        shutil.rmtree(bulky)
    return 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="xtask/netns/endurance/check", description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--package", type=_file, metavar="FILE", help="the Debian package to test")
    source.add_argument("--program", type=_file, metavar="FILE", help="the binary to test")
    parser.add_argument("--minutes", type=_count, default=FULL_MINUTES, help="of load; default %(default)s")
    parser.add_argument("--objects", type=_count, default=FULL_OBJECTS, help="to import; default %(default)s")
    parser.add_argument("--rate", type=_count, default=300, help="requests a second; default %(default)s")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="by default a random one")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="run here, and keep the logs and the report")
    parser.add_argument(
        "--events",
        nargs="+",
        choices=EVENTS,
        default=[],
        metavar="NAME",
        help=f"play these once each, even if that takes longer: {', '.join(EVENTS)}",
    )

    options = parser.parse_args()
    if not shutil.which("prometheus"):
        parser.error("there is no `prometheus` on PATH: run .ci/setup")
    return options


def _file(path: str) -> Path:
    if not Path(path).is_file():
        raise argparse.ArgumentTypeError(f"there is no {path}")
    return Path(path).resolve()


def _count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("it must be at least 1")
    return int(text)


if __name__ == "__main__":
    sys.exit(main())
