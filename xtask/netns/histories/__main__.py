"""Checks the histories of all clients on four real nodes under faults."""

import argparse
import random
import sys
from functools import partial
from pathlib import Path

from .. import sandbox
from .run import run


def main() -> int:
    parser = argparse.ArgumentParser(prog="xtask/netns/histories/check", description=__doc__)
    parser.add_argument("--program", type=_file, required=True, help="the binary to test")
    parser.add_argument("--helper", type=_file, required=True, help="xtask/history's example `histories`")
    parser.add_argument("--seconds", type=int, required=True, help="how long faults begin")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="by default a random one")
    options = parser.parse_args()

    print(f"seed {options.seed}, {options.seconds} s", flush=True)
    job = partial(run, options.program, options.helper, options.seconds, options.seed)
    return 0 if sandbox.run(f"histories-{options.seed}", job) else 1


def _file(path: str) -> Path:
    if not Path(path).is_file():
        raise argparse.ArgumentTypeError(f"there is no {path}")
    return Path(path).resolve()


if __name__ == "__main__":
    sys.exit(main())
