"""Messages between processes over sockets, after both ends have proved that they know a shared key.

A message consists of its type (`word` in the code) and values. It is sent as JSON, followed by its arrays in NumPy's
`.npy` format, without pickle. Messages are plain data; nothing in them is ever executed. Their sizes are sent first and
are limited, so an invalid message ends its connection but does no other harm. Until the other end has proved that it
knows the key, only a challenge and a proof of fixed length are read from it. Nothing is encrypted.
"""

import contextlib
import dataclasses
import fcntl
import hashlib
import hmac
import io
import json
import os
import secrets
import socket
import stat
import struct
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.lib.format import read_array, write_array

from unlocked.errors import SettingError

CONNECTION_ERRORS = (EOFError, OSError)  # raised by sending and receiving when the connection is lost
KEY = "UNLOCKED_KEY"  # environment variable with the user's secret
KEEP_ALIVE = {"TCP_KEEPIDLE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}  # seconds, seconds, unanswered probes
PROOF_SECONDS = 10.0  # time limit of the handshake
START_SECONDS = 300.0  # time limit for all processes to connect: imports from a network file system can be slow
LOOPBACK = "lo0" if sys.platform == "darwin" else "lo"
ADDRESS_OF_INTERFACE = 0xC0206921 if sys.platform == "darwin" else 0x8915  # SIOCGIFADDR
NONCE = DIGEST = 32  # bytes
SIZES = struct.Struct("<IQ")  # bytes of the JSON, bytes of all arrays
MAX_TEXT_BYTES = 2**24  # largest sizes that are accepted
MAX_ARRAY_BYTES = 2**38
ARRAY = {"array": "follows"}  # stands for an array in the JSON


class ProtocolError(EOFError):
    """Raised if the other end does not know the key or does not follow the protocol."""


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
        names = ", ".join(name for _, name in socket.if_nameindex())
        raise SettingError("interface", interface, f"has no IPv4 address here; there are {names}") from None


def recv_exact(sock: socket.socket, into: memoryview) -> None:
    """Receive bytes from a socket until the buffer `into` is full."""
    while into:
        if not (count := sock.recv_into(into)):
            raise EOFError("the other end is gone")
        into = into[count:]


def read(sock: socket.socket, size: int) -> bytes:
    """Receive exactly `size` bytes."""
    data = bytearray(size)
    recv_exact(sock, memoryview(data))
    return bytes(data)


def send(sock: socket.socket, data: bytes | memoryview) -> None:
    """Send all bytes. Unlike with `sendall`, the socket's timeout limits the time without progress, not the total."""
    rest = memoryview(data)
    while rest:
        rest = rest[sock.send(rest) :]


def limit_silence(sock: socket.socket) -> None:
    """End a connection whose data are not acknowledged, as soon as `KEEP_ALIVE` ends one that is idle."""
    if sock.family != socket.AF_UNIX and hasattr(socket, "TCP_USER_TIMEOUT"):
        seconds = KEEP_ALIVE["TCP_KEEPIDLE"] + KEEP_ALIVE["TCP_KEEPINTVL"] * KEEP_ALIVE["TCP_KEEPCNT"]
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * seconds)


def hang_up(sock: socket.socket) -> None:
    """End a connection. Threads that wait for it, at either end, get one of the exceptions in `CONNECTION_ERRORS`."""
    with contextlib.suppress(OSError):  # the connection has already ended
        sock.shutdown(socket.SHUT_RDWR)


def authenticate(sock: socket.socket, key: bytes, server: bool, seconds: float | None = PROOF_SECONDS) -> None:
    """Prove to the other end that this one knows the key, without sending it, and check the other end's proof.

    Raises `ProtocolError` if the other end has another key, and `TimeoutError` if it is silent for `seconds`.
    """
    sock.settimeout(seconds)
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # detects machines that fail without closing it
        for option, value in KEEP_ALIVE.items():
            if hasattr(socket, option):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    mine = secrets.token_bytes(NONCE)
    sock.sendall(mine)
    theirs = read(sock, NONCE)
    client_nonce, server_nonce = (theirs, mine) if server else (mine, theirs)
    proofs = [hmac.digest(key, side + client_nonce + server_nonce, hashlib.sha256) for side in (b"server", b"client")]
    sock.sendall(proofs[not server])
    if not hmac.compare_digest(read(sock, DIGEST), proofs[server]):
        raise ProtocolError("the other end does not know the key")
    sock.settimeout(None)


def handshake(
    sock: socket.socket, key: bytes, *mine: Any, server: bool, seconds: float | None = PROOF_SECONDS
) -> tuple[Channel, list[Any]]:
    """Make the handshake: check that both ends know the key, then exchange introductions.

    Sends the values `mine` and returns a channel and the values that the other end sent. If the other end does not know
    the key or disconnects, the socket is closed and one of the exceptions in `CONNECTION_ERRORS` is raised.
    """
    try:
        authenticate(sock, key, server, seconds)
        channel = Channel(sock)
        sock.settimeout(seconds)
        channel.send("here", *mine)
        theirs = channel.receive()[1:]
        sock.settimeout(None)
        return channel, theirs
    except CONNECTION_ERRORS:
        sock.close()
        raise


def connect(host: str, port: int, key: bytes, rank: int) -> Channel:
    """Connect this rank to a server and return the channel. The server may take any time to answer."""
    sock = socket.create_connection((host, port), timeout=START_SECONDS)
    return handshake(sock, key, rank, server=False, seconds=None)[0]


def start_thread(task: Callable[..., object], *arguments: Any) -> threading.Thread:
    """Start a thread that does not keep the process alive."""
    thread = threading.Thread(target=task, args=arguments, name=__name__, daemon=True)
    thread.start()
    return thread


def join_threads(seconds: float) -> None:
    """Wait until the threads of `start_thread` have ended, for at most so many seconds in all."""
    deadline = time.monotonic() + seconds
    for thread in threading.enumerate():
        if thread.name == __name__ and thread.is_alive():
            thread.join(max(0.0, deadline - time.monotonic()))


def accept_connections(listener: socket.socket, welcome: Callable[[socket.socket], None]) -> None:
    """Accept connections until the listener is closed, and call `welcome` with each.

    Every call has its own thread, so that a client that sends nothing does not delay the others.
    """
    while listener.fileno() >= 0:
        with contextlib.suppress(OSError):
            start_thread(welcome, listener.accept()[0])


def shared_key(other: bytes = b"") -> bytes:
    """Return the key that all processes of a training share.

    It is derived from the environment variable `UNLOCKED_KEY` if that is set, otherwise from `other`. Without either,
    it is derived from a file in the home directory that only the user can read; a missing file is created.
    """
    secret = os.environ.get(KEY, "").encode() or other or read_key_file(Path.home() / ".unlocked_key")
    return hashlib.sha256(secret).digest()


def read_key_file(path: Path) -> bytes:
    """Return the content of the key file, after creating it with random bytes if it does not exist.

    Raises `SettingError` if the file cannot be used or if other users can access it.
    """
    new = path.with_name(f"{path.name}.{os.getpid()}")
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(secrets.token_bytes(32))
        with contextlib.suppress(FileExistsError):
            os.link(new, path)  # atomic: processes that start together all read the file of the first one
        about = path.stat()
        secret = path.read_bytes()
    except OSError as error:
        raise SettingError(KEY, None, f"must hold a secret, as {path} cannot be used ({error.strerror})") from None
    finally:
        new.unlink(missing_ok=True)
    if about.st_uid != os.getuid() or stat.S_IMODE(about.st_mode) & 0o077 or len(secret) < 32:
        raise SettingError(KEY, None, f"must hold a secret, or {path} be the user's alone: chmod 600 {path}")
    return secret


class Channel:
    """One end of a connection. Any thread may call `send`, but only one thread `receive`."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._sending = threading.Lock()

    def send(self, word: str, *values: Any) -> None:
        """Send a message of type `word`.

        Values can be anything that JSON can represent, dataclasses (received as dicts), arrays and CPU tensors.
        """
        arrays = io.BytesIO()

        def plain(value: Any) -> Any:
            if dataclasses.is_dataclass(value) and not isinstance(value, type):
                return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
            write_array(arrays, np.asarray(value), allow_pickle=False)
            return ARRAY

        text = json.dumps([word, *values], default=plain).encode()
        with self._sending:
            send(self.sock, SIZES.pack(len(text), arrays.tell()) + text)
            send(self.sock, arrays.getbuffer())

    def receive(self) -> Any:
        """Wait for the next message and return it as [word, *values]."""
        length, size = SIZES.unpack(read(self.sock, SIZES.size))
        if length > MAX_TEXT_BYTES or size > MAX_ARRAY_BYTES:
            raise ProtocolError("a message is larger than any")
        text = read(self.sock, length)
        data = np.empty(size, np.uint8).data
        recv_exact(self.sock, data)
        arrays = io.BytesIO(data)

        def restore(fields: dict[str, Any]) -> Any:
            return read_array(arrays, allow_pickle=False) if fields == ARRAY else fields

        try:
            return json.loads(text, object_hook=restore)
        except (ValueError, TypeError, MemoryError) as error:
            raise ProtocolError("a message is none") from error

    def close(self) -> None:
        """Close the socket. No other thread may be in `receive`; `hang_up` ends such a wait."""
        self.sock.close()
