"""Stands in for the container image: this machine's /usr, with the files and ENV of the Containerfile."""

import re
import shlex
import shutil
from pathlib import Path
from typing import NamedTuple

WORKDIR = "/var/lib/rondel"
CA_BUNDLE = "etc/ssl/certs/ca-certificates.crt"

# This tag selects the build to upgrade from. Any other selects the build under test.
OLD_TAG = "old"
NEW_TAG = "new"


class Build(NamedTuple):
    """A binary, and the directory deploy/ of the same commit."""

    program: Path
    deploy: Path

    @property
    def chart(self) -> Path:
        return self.deploy / "helm/rondel"


class Image:
    def __init__(self, tag: str, build: Build) -> None:
        self.programs = Path("images", tag).absolute()
        self.programs.mkdir(parents=True)
        shutil.copy(build.program, self.programs / "rondel")
        shutil.copy(build.deploy / "container/rondel-member", self.programs)

        containerfile = (build.deploy / "container/Containerfile").read_text()
        last_stage = containerfile.replace("\\\n", "").rpartition("\nFROM ")[2]
        self._has_ca_bundle = bool(re.search("^RUN .* ca-certificates", last_stage, re.MULTILINE))
        self.variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": WORKDIR}
        for line in re.findall("^ENV (.*)", last_stage, re.MULTILINE):
            self.variables |= dict(word.split("=", 1) for word in shlex.split(line))

    def unpack(self, root: Path) -> None:
        """Creates a root directory, with mount points for /usr, /dev and /proc."""
        for directory in ("dev", "etc/ssl/certs", "proc", "tmp", "usr", f".{WORKDIR}"):
            (root / directory).mkdir(parents=True)
        for directory in ("bin", "lib", "lib64", "sbin"):
            (root / directory).symlink_to(f"usr/{directory}")

        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (root / "etc/host.conf").write_text("multi on\n")
        if self._has_ca_bundle:
            shutil.copy(f"/{CA_BUNDLE}", root / CA_BUNDLE)
