"""Connects processes that torchrun or Slurm started to rank 0, which coordinates one run after the other.

Rank 0 publishes its address, and nothing else, in the key-value store of torch.distributed, which everyone on the
network can read and write. Rank 0 only listens on one network interface, and only accepts processes that prove that
they know the user's key (`wire.shared_key`).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
import struct
import sys
import time
from collections.abc import Collection, Iterator
from datetime import timedelta

import torch.distributed as dist

from unlocked.errors import MachineError, SettingError
from unlocked.gossip.distributed.wire import CONNECTION_ERRORS, KEY, Channel, handshake, shared_key

LOOPBACK = "lo0" if sys.platform == "darwin" else "lo"
START_SECONDS = 300.0  # time limit for all processes to connect: imports from a network file system can be slow
ADDRESS_OF_INTERFACE = 0xC0206921 if sys.platform == "darwin" else 0x8915  # SIOCGIFADDR
ADDRESS = "unlocked/coordinator"  # key of rank 0's address
HEARD = "unlocked/heard"  # key of the number of ranks that have read REFUSED
REFUSED = "refused "  # stored instead of the address if rank 0 cannot start, followed by the reason


def interface_name(interface: str) -> str:
    """Return the interface's name on this system. `lo` means the loopback interface on all systems."""
    return LOOPBACK if interface == "lo" else interface


def interface_address(interface: str) -> str:
    """Return the IPv4 address of a network interface, or of a list's first. Raise `SettingError` if it has none."""
    interface = interface.partition(",")[0].strip()
    if interface == "lo":
        return "127.0.0.1"
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            packed = struct.pack("256s", interface_name(interface)[:15].encode())
            return socket.inet_ntoa(fcntl.ioctl(any_socket.fileno(), ADDRESS_OF_INTERFACE, packed)[20:24])
    except OSError:
        there = ", ".join(name for _, name in socket.if_nameindex())
        raise SettingError("interface", interface, f"has no IPv4 address here; there are {there}") from None


def serve(address: str) -> tuple[dist.Store, int]:
    """Start a key-value store in this process, at the given address. Return the store and its port."""
    bound = socket.create_server((address, 0))
    port = bound.getsockname()[1]
    store = dist.TCPStore(address, port, is_master=True, wait_for_workers=False, master_listen_fd=bound.detach())
    return store, port


@contextlib.contextmanager
def meeting() -> Iterator[None]:
    """Turn errors of the key-value store into a `MachineError` that says that rank 0 cannot be reached."""
    try:
        yield
    except (dist.DistError, ValueError) as error:
        place = ":".join(os.environ.get(name, f"<no {name}>") for name in ("MASTER_ADDR", "MASTER_PORT"))
        right = "torchrun and srun set both; if rank 0 has ended, it says why"
        raise MachineError(f"no rank 0 at {place} ({str(error).partition(chr(10))[0]}): {right}") from None


def rendezvous() -> dist.Store:
    """Return the key-value store at MASTER_ADDR and MASTER_PORT, which all ranks share."""
    with meeting():
        store, _, _ = next(dist.rendezvous("env://", timeout=timedelta(seconds=START_SECONDS)))
        return store


class Reception:
    """Rank 0's rendezvous server, to which the other ranks connect anew for every run."""

    def __init__(self, size: int, interface: str) -> None:
        """Listen on `interface` for the other of `size` ranks, and publish the address.

        Raises `SettingError` if the interface or the key cannot be used; the other ranks then end with the same reason.
        """
        self.size = size
        self._spare: list[Channel] = []  # channels to ranks that the current run does not need
        self.met = False  # whether any rank has connected yet
        self._store = rendezvous()  # keeps the store alive if it belongs to this process
        try:
            self.key = shared_key()
            self._listener = socket.create_server((interface_address(interface), 0), backlog=size)
        except SettingError as error:
            self._refuse(error)
            raise
        host, port = self._listener.getsockname()
        self._store.set(ADDRESS, f"{host} {port}")

    def _refuse(self, error: SettingError) -> None:
        """Publish the error instead of an address. Wait until all other ranks have read it, or for START_SECONDS."""
        self._store.set(ADDRESS, f"{REFUSED}{error}")
        deadline = time.monotonic() + START_SECONDS
        while self._store.add(HEARD, 0) < self.size - 1 and time.monotonic() < deadline:
            time.sleep(0.1)

    def arrivals(
        self, wanted: Collection[int] | None = None, seconds: float = START_SECONDS
    ) -> Iterator[tuple[int, Channel]]:
        """Yield (rank, channel) for each other rank that connects, until all have connected or `seconds` are over.

        With `wanted`, only these ranks are yielded. The next call sends `spared` to the others, which then reconnect.
        """
        expected = {*range(self.size)} if wanted is None else {*wanted}
        while self._spare:
            farewell(self._spare.pop(), "spared")
        missing = self.size - 1
        deadline = time.monotonic() + seconds
        while missing and (left := deadline - time.monotonic()) > 0:
            self._listener.settimeout(left)
            try:
                channel, (rank,) = handshake(self._listener.accept()[0], self.key, server=True)
            except (*CONNECTION_ERRORS, ValueError):
                continue
            missing = missing - 1
            self.met = True
            if rank in expected:
                expected.remove(rank)
                yield rank, channel
            else:
                self._spare.append(channel)

    def close(self) -> None:
        """Stop accepting connections."""
        self._listener.close()


def farewell(channel: Channel, *message: str) -> None:
    """Send a closing message, if the other end is still connected, and close the channel."""
    with contextlib.suppress(*CONNECTION_ERRORS):
        channel.send(*message)
    channel.close()


def find(key: bytes, rank: int, seconds: float = START_SECONDS) -> tuple[str, int, Channel]:
    """Return host and port of rank 0's rendezvous server, and a channel from this rank to it.

    Refused connections are retried for `seconds`: after torchrun has restarted all ranks, the store may still contain
    the address of the previous rank 0. Raises `MachineError` if rank 0 cannot be reached or has refused to start.
    """
    store = rendezvous()
    deadline = time.monotonic() + seconds
    while True:
        with meeting():
            address = store.get(ADDRESS).decode()
        if address.startswith(REFUSED):
            store.add(HEARD, 1)
            raise MachineError(f"rank {rank} ends, as rank 0 refused {address.removeprefix(REFUSED)}")
        host, port = address.split()
        try:
            return host, int(port), connect(host, int(port), key, rank)
        except CONNECTION_ERRORS as error:
            if not isinstance(error, ConnectionRefusedError):
                raise lost(rank, host, error) from None
            if time.monotonic() > deadline:
                raise MachineError(f"rank {rank} finds nobody at {host}:{port}, where rank 0 should be") from None
            time.sleep(0.1)


def lost(rank: int, host: str, error: BaseException) -> MachineError:
    """Return the error for a rank that has lost its connection to rank 0."""
    return MachineError(
        f"rank {rank} lost the coordinator at {host} ({error or 'it has ended'}); across machines, "
        f"runtime.interface must name the network interface that connects them, and all must have one {KEY} or home"
    )


def connect(host: str, port: int, key: bytes, rank: int) -> Channel:
    """Connect this rank to rank 0 and return the channel."""
    sock = socket.create_connection((host, port), timeout=START_SECONDS)
    channel, _ = handshake(sock, key, rank, server=False, seconds=None)  # no time limit: rank 0 answers between runs
    return channel
