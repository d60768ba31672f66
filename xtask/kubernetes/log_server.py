"""The part of the kubelet's API through which kubectl and Helm read a pod's whole log."""

import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .control_plane import ADDRESS, CERTIFICATE, KEY
from .pod import TICK_S, Pod

PORT = 10250


def start(find_pod: Callable[[str], Pod | None]) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            pod = find_pod(self.path.removeprefix("/containerLogs/default/").partition("/")[0])
            self.send_response_only(200 if pod else 404)
            self.end_headers()
            if not pod:
                return

            with suppress(OSError), pod.log.open("rb") as log:
                while "follow=true" in self.path and not pod.has_finished:
                    self.wfile.write(log.read())
                    time.sleep(TICK_S)
                self.wfile.write(log.read())

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(CERTIFICATE, KEY)
    server = ThreadingHTTPServer((ADDRESS, PORT), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
