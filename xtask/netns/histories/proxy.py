"""A TCP load balancer for one listener, which fails over and loses replies.

It never repeats a request. If a node is silent for too long, the proxy hangs up on the client, whose next
connection goes to another node. A lingering proxy keeps its own connection to the node open, so the node
can't see that the client has gone. It can also hold a request back until long after that.
"""

import asyncio
import contextlib
import itertools
import re
import time
from collections import Counter
from dataclasses import dataclass, field

#: Longer than boto3 waits for `100 Continue`, so that a paused node has the whole request.
PATIENCE_S = 1.5
#: How long a node gets no new connection after it has failed one.
AVOID_S = 3.0
#: Outlasts the longest pause.
LINGER_S = 90.0
#: Leaves time for another client's call between a write and its retry.
LOST_REPLY_DELAY_S = 0.3
#: Leaves time for the retry of a held request, and for the next call.
HOLD_S = 3.0
RECEIVE_BYTES = 64 << 10

_KEY = re.compile(rb"key\d{7}")
#: The code of Protocol Buffers' get follows the length of its frame.
_READ = re.compile(rb"\AGET |/batch/get|\.GetItem|\A\0\0..\x09", re.DOTALL)

Address = tuple[str, int]


@dataclass
class ProxyFaults:
    """What the workload and all proxies share."""

    #: The keys whose next write loses its reply. The proxy that drops the reply removes the key.
    doomed: set[bytes] = field(default_factory=set)
    #: The keys whose next write is held back. The proxy that holds it removes the key.
    to_hold: set[bytes] = field(default_factory=set)
    counts: Counter[str] = field(default_factory=Counter)


class Proxy:
    def __init__(
        self, nodes: list[Address], faults: ProxyFaults, *, lingers: bool, holds: bool = False
    ) -> None:
        self._nodes = nodes
        self._turns = itertools.cycle(nodes)
        self._avoided_until = dict.fromkeys(nodes, 0.0)
        self._faults = faults
        self._lingers = lingers
        self._holds = holds

    async def start(self) -> Address:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        address: Address = self._server.sockets[0].getsockname()
        return address

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        node = self._pick()
        # The end of the run cancels this task, which asyncio would log as an error.
        with contextlib.closing(to_client), contextlib.suppress(asyncio.CancelledError):
            try:
                from_node, to_node = await asyncio.wait_for(asyncio.open_connection(*node), PATIENCE_S)
            except OSError:
                self._avoid(node)
                return

            with contextlib.closing(to_node):
                relay = Relay(self._faults, holds=self._holds)
                await relay.run(from_client, to_client, from_node, to_node)
                to_client.close()
                if not relay.unanswered:
                    return

                if relay.held:
                    await asyncio.sleep(HOLD_S)
                    to_node.write(relay.held)
                    self._faults.counts["held request"] += 1
                else:
                    self._avoid(node)
                    self._faults.counts["hidden hang-up" if self._lingers else "failover"] += 1

                if self._lingers:
                    await _linger(from_node)

    def _pick(self) -> Address:
        for node in itertools.islice(self._turns, len(self._nodes)):
            if self._avoided_until[node] <= time.monotonic():
                return node
        return next(self._turns)

    def _avoid(self, node: Address) -> None:
        self._avoided_until[node] = time.monotonic() + AVOID_S


class Relay:
    """Copies one connection's bytes in both directions."""

    def __init__(self, faults: ProxyFaults, *, holds: bool) -> None:
        self._faults = faults
        self._holds = holds
        self._patience = asyncio.timeout(None)
        #: What the client has sent since the node's last reply.
        self.unanswered = b""
        #: The end of that, if the node has not been sent it.
        self.held = b""

    async def run(
        self,
        from_client: asyncio.StreamReader,
        to_client: asyncio.StreamWriter,
        from_node: asyncio.StreamReader,
        to_node: asyncio.StreamWriter,
    ) -> None:
        """Returns when either side hangs up, the node is silent for too long, or a reply is lost."""
        copies = []
        try:
            async with self._patience:
                copies.append(asyncio.create_task(self._copy_requests(from_client, to_node)))
                copies.append(asyncio.create_task(self._copy_replies(from_node, to_client)))
                await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
        except TimeoutError:
            pass
        finally:
            for copy in copies:
                copy.cancel()
            await asyncio.wait(copies)

    async def _copy_requests(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while (received := await _receive(source)) and not self._patience.expired():
            if not self.unanswered:
                self._patience.reschedule(asyncio.get_running_loop().time() + PATIENCE_S)
            self.unanswered += received

            if (
                self._holds
                and not self.held
                and (keys := self._faults.to_hold & _written_keys(self.unanswered))
            ):
                self._faults.to_hold -= keys
                self.held = received
            elif self.held:
                self.held += received
            else:
                sink.write(received)

    async def _copy_replies(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while (received := await _receive(source)) and not self._patience.expired():
            if not received.startswith(b"HTTP/1.1 100"):
                request, self.unanswered = self.unanswered, b""
                self._patience.reschedule(None)

                if lost := self._faults.doomed & _written_keys(request):
                    self._faults.doomed -= lost
                    self._faults.counts["lost reply"] += 1
                    await asyncio.sleep(LOST_REPLY_DELAY_S)
                    return
            sink.write(received)


def _written_keys(request: bytes) -> set[bytes]:
    return set() if _READ.search(request) else set(_KEY.findall(request))


async def _linger(from_node: asyncio.StreamReader) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LINGER_S):
            while await _receive(from_node):
                pass


async def _receive(source: asyncio.StreamReader) -> bytes:
    try:
        return await source.read(RECEIVE_BYTES)
    except OSError:
        return b""
