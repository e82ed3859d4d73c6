"""The start of `AsyncGossip`: checks that all workers have the same settings, and connects them.

Workers that start together exchange settings and addresses through a process group (`Group`). A worker that joins later
gets them from the service, whose address is in its invitation (`Guest`).
"""

import hmac
import os
import secrets
import socket
import time
from datetime import timedelta
from numbers import Real
from typing import Any

import networkx as nx
import torch.distributed as dist
from torch import Tensor, nn

from unlocked.errors import SettingError, choose
from unlocked.gossip import topology
from unlocked.gossip.distributed import buffers, server
from unlocked.gossip.distributed.averaging import Averaging
from unlocked.gossip.distributed.client import Client, request_welcome, warn_of_unequal_tensors
from unlocked.gossip.distributed.means import compare_tensors
from unlocked.gossip.distributed.parameters import hash_layout, list_frozen, local_shard
from unlocked.gossip.distributed.wire import (
    CONNECTION_ERRORS,
    KEY,
    PROOF_SECONDS,
    Channel,
    ProtocolError,
    connect,
    shared_key,
)
from unlocked.gossip.momentum import Constants

INTERFACE = "GLOO_SOCKET_IFNAME"  # environment variable of torch.distributed
MAX_TIMEOUT = 86400.0  # seconds; a longer timeout is taken for a mistake


def parse_timeout(timeout: float | timedelta) -> float:
    """Return a timeout in seconds; torch.distributed uses `timedelta`. Raise `SettingError` if it is invalid."""
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    if not isinstance(seconds, Real) or not 0 < seconds <= MAX_TIMEOUT:
        raise SettingError("timeout", timeout, f"must be a number of seconds above 0, {MAX_TIMEOUT:g} at most")
    return seconds


def check_numbers(least: int = 1, **numbers: Any) -> None:
    """Raise `SettingError` unless all arguments are whole numbers of at least `least`."""
    for name, number in numbers.items():
        if not (isinstance(number, Real) and float(number).is_integer() and float(number) >= least):
            raise SettingError(name, number, f"must be a whole number, at least {least}")


def serialise_graph(graph: str | nx.Graph) -> Any:
    """Return a graph in a form that can be sent as JSON: its name, or its edges as [i, j, {"weight": w}]."""
    if not isinstance(graph, nx.Graph):
        return graph
    return [[i, j, {"weight": weight}] for i, j, weight in nx.Graph(graph).edges(data="weight", default=1)]


def build_custom_graph(edges: list[Any], workers: int) -> nx.Graph:
    """Build a custom graph from the edges that `serialise_graph` returned.

    Raises `SettingError` if the graph does not connect exactly these workers, or if a weight is invalid.
    """
    built = nx.Graph(edges)
    can_gossip = {*built} == {*range(workers)} and nx.is_connected(built) and not nx.number_of_selfloops(built)
    if not (can_gossip and all(isinstance(w, int) and w > 0 for _, _, w in built.edges(data="weight"))):
        right = f"must connect the workers 0 to {workers - 1}, without loops; weights are whole numbers above 0"
        raise SettingError("graph", f"of {len(built)} nodes", right)
    return built


def build_network(
    graph: str | list[Any], workers: int, rate: float, momentum: bool, strength: float, seed: int
) -> tuple[nx.Graph, Constants]:
    """Return the graph over all workers and the constants of A²CiD² on it. A ring of two workers is a pair.

    With a single worker, the graph has no edges, but the settings are checked as if there were several workers.
    """
    if momentum not in (False, True):  # e.g. 0.9, which is meant for an optimiser
        raise SettingError("momentum", momentum, "must be True or False: whether there is an auxiliary variable")
    for name, value in (("rate", rate), ("strength", strength)):
        if not isinstance(value, Real):
            raise SettingError(name, value, "must be a number")
    if isinstance(graph, list):
        built = build_custom_graph(graph, workers) if workers > 1 else nx.path_graph(2)
    else:
        small = workers == 1 or (graph, workers) == ("ring", 2)
        name = "path" if small and choose("graph", graph, topology.GRAPHS) else graph
        built = topology.build(name, max(2, workers), seed)
    topology.edge_rates(built, rate)  # raises an error if the rate is invalid
    constants = Constants.accelerated(*topology.chi(built, rate), strength) if momentum else Constants.baseline()
    return (built, constants) if workers > 1 else (nx.empty_graph(1), Constants.baseline())


def rank_within(parameters: list[Tensor], group: dist.ProcessGroup | None, within: dist.ProcessGroup | None) -> int:
    """Return this process's rank in `within`, the group that trains one worker's model together, or 0 without a group.

    Raises `SettingError` if `group`, whose ranks gossip with each other, contains several ranks of one worker.
    """
    sharded: list[Any] = [p.data for p in parameters if type(p.data) is not Tensor]
    together = [{*p.device_mesh.mesh.flatten().tolist()} for p in sharded]
    if within is not None:
        together.append({*dist.get_process_group_ranks(within)})
    gossips = {*dist.get_process_group_ranks(group or dist.group.WORLD)} if together else set()
    if any(len(gossips & ranks) > 1 for ranks in together):
        right = "must have one rank of each worker: those that train one model together do not gossip with each other"
        raise SettingError("process_group", sorted(gossips), right)
    return 0 if within is None else dist.get_rank(within)


def all_gather(value: Any, group: dist.ProcessGroup | None) -> list[Any]:
    """Return the values of `value` from all ranks, in the order of the ranks."""
    gathered: list[Any] = [None] * dist.get_world_size(group)
    dist.all_gather_object(gathered, value, group=group)
    return gathered


def agree(model: nn.Module, parameters: list[Tensor], settings: Any, group: dist.ProcessGroup | None) -> None:
    """Check that all ranks have the same settings and model, then copy rank 0's parameters and buffers to all ranks.

    Raises `SettingError` for a rank that differs from rank 0.
    """
    gathered = all_gather(((settings, hash_layout(parameters, model)), socket.gethostname()), group)
    for rank, (theirs, host) in enumerate(gathered):
        if theirs != gathered[0][0]:
            raise SettingError(
                "rank",
                rank,
                "differs from rank 0 in model, graph, rate, momentum, strength, schedule, compression or seed",
            )
        if host != gathered[0][1] and INTERFACE not in os.environ:
            raise SettingError(INTERFACE, None, "must name a network interface, with processes on several machines")
    if len(gathered) > 1:
        for p in parameters:
            _broadcast(p, group, parameters[0])
        broadcast_untrained(model, parameters, group)


def broadcast_untrained(model: nn.Module, parameters: list[Tensor], group: dist.ProcessGroup | None) -> None:
    """Copy rank 0's buffers and frozen parameters to the ranks that have other values; warn of any that must stay."""
    tensors = buffers.list_untrained(model, list_frozen(model, parameters))
    descriptions = {name: buffers.describe_tensor(tensor) for name, tensor in tensors.items()}
    names, apart = compare_tensors(all_gather(descriptions, group))
    for name in names:
        _broadcast(tensors[name], group, parameters[0])
    if apart and dist.get_rank(group) == 0:
        warn_of_unequal_tensors(dist.get_rank(), apart)


def _broadcast(tensor: Tensor, group: dist.ProcessGroup | None, beside: Tensor) -> None:
    """Copy rank 0's tensor to all ranks: as bytes, on the CPU for gloo and else on the device of `beside`."""
    shard = local_shard(tensor)
    if shard.numel():
        data = buffers.as_bytes(shard).to(
            "cpu" if "gloo" in dist.get_backend_config(group) else beside.device, copy=True
        )
        dist.broadcast(data, group=group, group_src=0)
        buffers.overwrite(tensor, data.view(shard.dtype).view(shard.shape))


def connect_to_service(host: str, port: int, key: bytes, rank: int, invited: bool = False) -> Channel:
    """Connect this rank to the service. Raise `SettingError` if it cannot be reached or has a different key."""
    try:
        return connect(host, port, key, rank)
    except ProtocolError:
        raise SettingError(KEY, "this rank's", "must be the same on all ranks: the service has another") from None
    except CONNECTION_ERRORS as error:
        if invited:
            right = f"nobody answers ({error}): the training is over, or this machine has no way there"
            raise SettingError("invitation", f"{host}:{port}", right) from None
        right = f"must name the network interface that connects all ranks: no way to {host}:{port} ({error})"
        raise SettingError(INTERFACE, os.environ.get(INTERFACE), right) from None


def _derive_key(nonce: bytes) -> bytes:
    """Return the key of one training. Its invitation thus opens no other training with the same `UNLOCKED_KEY`."""
    return hmac.digest(shared_key(nonce), nonce, "sha256")


class Group:
    """The workers of a process group, which start at the same time."""

    def __init__(self, group: dist.ProcessGroup | None) -> None:
        if not (dist.is_available() and dist.is_initialized()):
            raise SettingError("process_group", group, "call torch.distributed.init_process_group first")
        self.rank = dist.get_rank(group)
        self.size = dist.get_world_size(group)
        self._group = group
        if self.rank < 0:
            raise SettingError("process_group", group, "must be a group that this rank belongs to")

    def agree(self, model: nn.Module, parameters: list[Tensor], settings: Any) -> None:
        """Check that all ranks have the same settings, and copy rank 0's model to all."""
        self._about = settings | {"layout": hash_layout(parameters, model)}
        agree(model, parameters, settings, self._group)

    def service(self, here: str) -> tuple[Channel, bytes]:
        """Start the service on rank 0. Return a channel to it and the shared key. `here` is this rank's address."""
        key = b""
        port = 0
        if self.rank == 0:
            key = secrets.token_bytes(32)
            port = server.start(self.size, here, _derive_key(key))
        (first, key, port), *_ = all_gather((here, key, port), self._group)
        key = _derive_key(key)
        return connect_to_service(first, port, key, self.rank), key

    def meet(self, averaging: Averaging, here: str, service: Client) -> set[int]:
        """Connect to the neighbours and return all ranks. Raise `SettingError` on all if the graph lacks a link."""
        port = averaging.connect(here)
        service.announce(port)
        if self.rank == 0:
            service.say("about", self._about)
        places = dict(enumerate(all_gather((here, port), self._group)))
        for peer, place in places.items():
            averaging.locate(peer, place)
        unconnected = averaging.wait_for_neighbours({*places}, max(averaging.timeout, PROOF_SECONDS))
        for rank, missing in enumerate(all_gather(unconnected, self._group)):
            if missing:
                right = f"must name a network interface that connects all ranks: {rank} and {missing[0]} have no link"
                raise SettingError(INTERFACE, os.environ.get(INTERFACE), right)
        return {*places}


class Guest:
    """A worker that joins a running training with an invitation, which contains the service's address and the key.

    It has the same methods as `Group`.
    """

    def __init__(self, invitation: str, rank: int, seconds: float) -> None:
        """Connect to the service. Retry for `seconds` as long as the previous worker with this rank is connected."""
        try:
            host, port, key = invitation.split()
            self._key = bytes.fromhex(key)
            address = (host, int(port))
        except ValueError:
            raise SettingError("invitation", invitation[:9], "must be what AsyncGossip.invitation() returned") from None
        self.rank = rank
        end = time.monotonic() + seconds
        while True:
            self.channel = connect_to_service(*address, self._key, rank, invited=True)
            if (welcome := request_welcome(self.channel, is_new=True)) is not None:
                break
            if time.monotonic() > end:
                raise SettingError("rank", rank, "must be a worker's that is not there")
            time.sleep(0.5)
        self.settings, places = welcome
        self.size = self.settings["workers"]
        self._layout = self.settings.pop("layout")
        self._places = {peer: (host, port) for peer, host, port in places}
        if not 0 <= rank < self.size:
            raise SettingError("rank", rank, f"must be one of {self.size} workers: 0 to {self.size - 1}")

    def agree(self, model: nn.Module, parameters: list[Tensor], _settings: Any) -> None:
        """Check that the model trains the same parameters as the others'. It gets their values later."""
        if hash_layout(parameters, model) != self._layout:
            raise SettingError("model", "its parameters", "must have the other workers' shapes, types and strides")

    def service(self, _here: str) -> tuple[Channel, bytes]:
        """Return the channel to the service, which is already open, and the shared key."""
        return self.channel, self._key

    def meet(self, averaging: Averaging, here: str, service: Client) -> set[int]:
        """Connect to the neighbours that are connected to the service. Return all connected ranks."""
        service.announce(averaging.connect(here))
        for peer, place in self._places.items():
            averaging.locate(peer, place)
        averaging.wait_for_neighbours({*self._places}, averaging.timeout)
        return {*self._places, self.rank}
