"""Measures availability through faults. $RONDEL names the binary, by default the release build."""

import argparse
import os
import shutil
import sys
from functools import partial
from pathlib import Path

from . import events, sandbox
from .availability_table import ROUTES, Table


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="xtask/netns/availability",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    names = list(events.OF_RONDEL)
    parser.add_argument("--routes", nargs="+", choices=ROUTES, default=ROUTES, help="one table for each")
    parser.add_argument("--events", nargs="+", choices=names, default=names, help="one row for each")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3, help="the size of the cluster")
    parser.add_argument("--rate", type=int, default=300, help="requests per second, of all kinds together")
    parser.add_argument("--timeout", type=int, default=5, help="seconds for a request through HAProxy")
    parser.add_argument("--errors", action="store_true", help="list the commonest errors under each row")
    options = parser.parse_args()

    routes = set(options.routes)
    program = Path(os.getenv("RONDEL", sandbox.TARGET / "release/rondel")).resolve()
    if min(options.rate, options.timeout) < 1:
        parser.error("--rate and --timeout must be positive")
    if routes != {"etcd"} and not program.is_file():
        parser.error(f"there is no {program}: run `cargo build --release`, or set RONDEL")
    for tool, needed_by in (("etcd", {"etcd"}), ("haproxy", {"etcd", "haproxy"})):
        if routes & needed_by and not shutil.which(tool):
            parser.error(f"{tool} is not on PATH: install it, or choose other --routes")

    table = Table(
        program=program,
        nodes=options.nodes,
        events=options.events,
        rate=options.rate,
        timeout_s=options.timeout,
        lists_errors=options.errors,
    )
    measured = [sandbox.run(f"availability-{route}", partial(table.print, route)) for route in options.routes]
    return 0 if all(measured) else 1


if __name__ == "__main__":
    sys.exit(main())
