"""Tests a binary's need for glibc, its Debian package under systemd, and the container image around it."""

import argparse
import os
import shutil
import sys
from pathlib import Path

from kubernetes.programs import attempt

from packages import debian, image

PARTS = ("glibc", "debian", "image")
PROGRAMS = ("dpkg-deb", "ip", "mmdebstrap", "nsenter", "openssl", "readelf", "unshare")


def main() -> None:
    parser = argparse.ArgumentParser(prog="xtask/packages/check", description=__doc__)
    parser.add_argument("program", type=Path, help="the binary")
    parser.add_argument("package", type=Path, help="its package from `cargo xtask dist`, beside its archive")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part")
    arguments = parser.parse_args()
    program = arguments.program.resolve()
    package = arguments.package.resolve()

    if os.geteuid() != 0:
        sys.exit("error: this check needs root")
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        sys.exit(f"error: put {', '.join(missing)} on PATH: .ci/setup installs them")

    parts = {
        "glibc": lambda: check_glibc(program),
        "debian": lambda: debian.check(package),
        "image": lambda: image.check(package.with_suffix(".tar.gz")),
    }
    if failed := [name for name in arguments.only or PARTS if not parts[name]()]:
        sys.exit(f"error: failed: {', '.join(failed)}")


def check_glibc(program: Path) -> bool:
    result = attempt("sh", Path(__file__).with_name("check-glibc"), program)
    print(result.stdout + result.stderr, end="", flush=True)
    return result.returncode == 0


if __name__ == "__main__":
    main()
