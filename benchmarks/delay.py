"""Cables with latency between network namespaces, for kernels with or without `netem`. `hosts.py` uses them.

Each end of a cable is a TAP device. A process reads the frames that one end sends and writes them to the other later.
"""

import contextlib
import ctypes
import fcntl
import os
import select
import struct
import time
from collections import deque
from collections.abc import Sequence

TUNSETIFF = 0x400454CA
PLAIN_FRAMES = 0x1002  # IFF_TAP | IFF_NO_PI
LONGEST = 2**16  # bytes of a frame
End = tuple[str, str]  # namespace and device


def enter(namespace: str) -> None:
    """Move this thread into a network namespace."""
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None).setns(file.fileno(), 0):
            raise OSError(f"cannot enter {namespace}")


def _open_tap(namespace: str, device: str) -> int:
    enter(namespace)
    handle = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(handle, TUNSETIFF, struct.pack("16sH22x", device.encode(), PLAIN_FRAMES))
    return handle


def carry(cables: Sequence[tuple[End, End]], seconds: float) -> None:
    """Pass each frame to the other end of its cable after some seconds, until this process is ended."""
    other = {}
    for ends in cables:
        one, two = (_open_tap(*end) for end in ends)
        other |= {one: two, two: one}
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        pause = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for handle in select.select([*other], [], [], pause)[0]:
            under_way.append((time.monotonic() + seconds, other[handle], os.read(handle, LONGEST)))
        while under_way and under_way[0][0] <= time.monotonic():
            with contextlib.suppress(OSError):  # the device is down
                os.write(*under_way.popleft()[1:])
