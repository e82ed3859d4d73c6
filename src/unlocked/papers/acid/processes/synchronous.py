"""A worker of all-reduce: DistributedDataParallel averages every gradient over all workers."""

from __future__ import annotations

import os
import time
import warnings
from datetime import timedelta

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from unlocked import optim
from unlocked.gossip.distributed.rendezvous import interface_name
from unlocked.gossip.workers import bind
from unlocked.papers.acid.processes.worker import Worker


class Synchronous(Worker):
    """A worker of a run with `method: allreduce`."""

    def connect(self, host: str) -> int:
        """Join the process group of all workers, and wrap the network in DistributedDataParallel.

        The network's parameters become views of the vector x. Returns 0 instead of a port, because neighbours do not
        connect to this worker.
        """
        runtime = self.run.runtime
        (store_host, port) = self.store
        wait = timedelta(seconds=runtime.timeout)
        os.environ["GLOO_SOCKET_IFNAME"] = os.environ["NCCL_SOCKET_IFNAME"] = interface_name(runtime.interface)
        dist.init_process_group(
            runtime.backend,
            store=dist.TCPStore(store_host, port, is_master=False, wait_for_workers=False, timeout=wait),
            rank=self.number,
            world_size=self.run.workers,
            timeout=wait,
        )
        self.flat_gradient = torch.zeros_like(self.vectors.x)
        model = self.networks.network(0)
        bind(model, self.vectors.x, self.flat_gradient)
        with warnings.catch_warnings():  # torch 2.14 deprecates `broadcast_buffers`, but 2.11 needs it
            warnings.simplefilter("ignore", FutureWarning)
            self.network = DistributedDataParallel(model, broadcast_buffers=False)
        return 0

    def gradient(self, step: int) -> tuple[float, int, int]:
        """Do one synchronous step; return its loss, and 0 for both numbers of averagings.

        A slow worker sleeps before the backward pass, in which gradients are averaged, so all others wait for it.
        """
        images, labels = self.streams.batches(self.data, [self.number], [step])
        self.flat_gradient.zero_()
        loss = self.networks.loss(self.network, images[0], labels[0])
        value = float(loss.detach())
        if self.pause:
            time.sleep(self.pause)
        loss.backward()
        optim.clip_(self.flat_gradient, self.run.optim.clip)
        self.descend(self.flat_gradient, step)
        return value, 0, 0

    def wind_down(self) -> None:
        """Leave the process group, so that this process can join another one."""
        super().wind_down()
        dist.destroy_process_group()
