"""Measures failures and latency under faults. $RONDEL names the binary, by default the release build."""

import argparse
import os
import shutil
import sys
from functools import partial
from pathlib import Path

from . import sandbox
from .measurement import FAULTS, HEADER, STORES, Measurement


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="xtask/netns/figures",
        description=__doc__,
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--rate", type=int, default=800, help="requests per second, through all nodes")
    parser.add_argument("--requests", type=int, default=20_000, help="requests per row")
    parser.add_argument("--timeout", type=int, default=5, help="seconds after which a request has failed")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=STORES)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--spare-leader", action="store_true", help="cut or delay only etcd's followers")
    parser.add_argument("--errors", action="store_true", help="list the errors under each row")
    options = parser.parse_args()

    program = Path(os.getenv("RONDEL", sandbox.TARGET / "release/rondel")).resolve()
    if min(options.rate, options.requests, options.timeout) < 1:
        parser.error("--rate, --requests and --timeout must be positive")
    if options.stores != ["etcd"] and not program.is_file():
        parser.error(f"there is no {program}: run `cargo build --release`, or set RONDEL")
    if "etcd" in options.stores and not shutil.which("etcd"):
        parser.error("etcd is not on PATH: install it, or leave it out with --stores")

    measurement = Measurement(
        program=program,
        rate=options.rate,
        requests=options.requests,
        timeout_s=options.timeout,
        spares_leader=options.spare_leader,
        lists_errors=options.errors,
    )
    print(HEADER, flush=True)
    measured = [
        sandbox.run(f"figures-{store}-{fault}", partial(measurement.print_row, store, fault))
        for fault in options.faults
        for store in options.stores
    ]
    return 0 if all(measured) else 1


if __name__ == "__main__":
    sys.exit(main())
