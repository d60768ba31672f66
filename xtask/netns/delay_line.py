"""A TUN device that returns each packet after a fixed delay. Unlike netem, it needs no optional qdisc."""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001

PACKET_BYTES_MAX = 2048


def start(name: str, delay_s: float) -> None:
    """Creates the device. A separate process serves it, so that it never waits for the clients' thread."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN).ljust(40, b"\0"))

    command = [sys.executable, "-Bm", __name__, str(device), str(delay_s)]
    process = subprocess.Popen(command, pass_fds=[device], stdout=subprocess.PIPE)
    assert process.stdout is not None
    assert process.stdout.readline(), "the delay line has not started"
    os.close(device)


def _serve(device: int, delay_s: float) -> None:
    print("ready", flush=True)

    queue: deque[tuple[float, bytes]] = deque()
    while True:
        wait_s = queue[0][0] - time.monotonic() if queue else None
        if wait_s is not None and wait_s <= 0:
            os.write(device, queue.popleft()[1])
        elif select.select([device], [], [], wait_s)[0]:
            queue.append((time.monotonic() + delay_s, os.read(device, PACKET_BYTES_MAX)))


if __name__ == "__main__":
    _serve(int(sys.argv[1]), float(sys.argv[2]))
