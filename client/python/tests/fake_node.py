"""A local server with persistent connections, whose answers come from a function. It is a proxy too."""

import contextlib
import json
import select
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, TypeAlias


@dataclass
class Call:
    path: str
    query: str
    headers: dict[str, str]
    body: Any
    connection: socket.socket


#: Returns a JSON body, or a status with an error code, or `None` to hang up.
Answer: TypeAlias = Callable[[Call], Any]
StartNode: TypeAlias = Callable[[Answer], "FakeNode"]


def found(*values: dict[str, Any]) -> dict[str, Any]:
    return {"status": 200, "vclock": "AA==", "values": values}


def echo(call: Call) -> Any:
    """Accepts each write, and gives each key itself as its value."""
    results = [found({"value": key, "content_type": "text/plain"}) for key in call.body.get("keys", ())]
    return {"results": results or [{"status": 204} for _ in call.body.get("items", ())]}


class FakeNode(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, answer: Answer) -> None:
        super().__init__(("127.0.0.1", 0), FakeHandler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.address}"
        self.answer = answer
        self.calls: list[Call] = []
        #: Further headers of each response.
        self.headers: dict[str, str] = {}
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def bodies(self, route: str) -> list[Any]:
        return [call.body for call in self.calls if call.path.endswith(route)]


class FakeHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FakeNode

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def record(self) -> Call:
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        path, _, query = self.path.partition("?")
        call = Call(path, query, dict(self.headers), body, self.connection)
        self.server.calls.append(call)
        return call

    def respond(self) -> None:
        answer = self.server.answer(self.record())
        if answer is None:
            self.close_connection = True
            return

        status, code = answer if isinstance(answer, tuple) else (200, "")
        body = json.dumps(answer).encode()
        self.send_response_only(status)
        self.send_header("X-Rondel-Error", code)
        self.send_header("X-Rondel-Outcome-Unknown", "false")
        self.send_header("Content-Length", str(len(body)))
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = respond  # noqa: N815

    def do_CONNECT(self) -> None:
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", int(self.record().path.split(":")[1]))) as node:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            peers = {node: self.connection, self.connection: node}
            while received := (source := select.select(peers, [], [])[0][0]).recv(65536):
                peers[source].sendall(received)
