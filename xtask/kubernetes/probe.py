"""A container's HTTP probe."""

import http.client
import time
from contextlib import closing

from .control_plane import Object
from .network import port_number


class Probe:
    """`verdict` is none until the probe passes or reaches its failure threshold. An absent probe passes."""

    def __init__(self, pod: Object, kind: str) -> None:
        self._pod = pod
        self._spec: Object = pod["spec"]["containers"][0].get(f"{kind}Probe", {})
        self._due_at = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        self._failures = 0
        self.verdict = None if self._spec else True

    def run_if_due(self) -> None:
        if not self._spec or time.monotonic() < self._due_at:
            return

        self._due_at = time.monotonic() + self._spec["periodSeconds"]
        self._failures = 0 if self._passes() else self._failures + 1
        if self._failures in (0, self._spec["failureThreshold"]):
            self.verdict = self._failures == 0

    def _passes(self) -> bool:
        ip = self._pod["status"]["podIP"]
        port = port_number(self._pod, self._spec["httpGet"]["port"])
        with closing(http.client.HTTPConnection(ip, port, self._spec["timeoutSeconds"])) as connection:
            try:
                connection.request("GET", self._spec["httpGet"]["path"])
                return connection.getresponse().status < 400
            except (OSError, http.client.HTTPException):
                return False
