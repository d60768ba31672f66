"""Finds, installs and runs the programs that the tests need."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from netns.sandbox import TARGET

FROM_SYSTEM = ("chroot", "curl", "ip", "nft", "nsenter", "openssl", "setpriv", "unshare")
FROM_CONDA = ("etcd", "helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
PACKAGES = ("etcd", "kubernetes-helm=4", "kubernetes-client=1.34", "kubernetes-server=1.34")


def search_path() -> str:
    """Returns a PATH with all programs, after installing those of Kubernetes if needed, or exits."""
    prefix = TARGET / "kubernetes/programs"
    path = f"{Path(__file__).with_name('bin')}:{os.environ['PATH']}:{prefix}/bin"

    if missing := _missing(FROM_SYSTEM, path):
        sys.exit(f"error: put {missing} on PATH")
    if _missing(FROM_CONDA, path) and shutil.which("micromamba"):
        subprocess.run(["micromamba", "create", "-q", "-y", "-p", prefix, "-c", "conda-forge", *PACKAGES])
    if missing := _missing(FROM_CONDA, path):
        sys.exit(f"error: put {missing} on PATH, or a micromamba that can install them from conda-forge")
    return path


def run(command: str, *arguments: str | Path, stdin: str = "") -> str:
    """Returns the output of a command that must succeed. Only `command` is split into words."""
    result = attempt(command, *arguments, stdin=stdin)
    assert result.returncode == 0, f"{result.args} has failed:\n{result.stdout}{result.stderr}"
    return result.stdout


def attempt(command: str, *arguments: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([*command.split(), *arguments], input=stdin, capture_output=True, text=True)


def _missing(programs: tuple[str, ...], path: str) -> str:
    return ", ".join(program for program in programs if not shutil.which(program, path=path))
