"""Instead of the tests, runs a command beside an empty Kubernetes, with the chart's path in $CHART.

Helm, kubectl and the Services' names work as usual, but `pod-exec POD COMMAND...` replaces `kubectl exec`.
The image tag `old` selects the binary to upgrade from.
"""

import os
import subprocess
import sys
from pathlib import Path

from .control_plane import ControlPlane
from .image import NEW_TAG, Build
from .machines import Machines


def run(builds: dict[str, Build], topology_labels: bool, command: list[str], cwd: Path, stdin: int) -> None:
    Machines(ControlPlane(topology_labels), builds)
    variables = os.environ | {"CHART": str(builds[NEW_TAG].chart)}
    sys.exit(subprocess.run(command, cwd=cwd, env=variables, stdin=stdin).returncode)
