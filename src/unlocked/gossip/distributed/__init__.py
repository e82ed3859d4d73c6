"""Gossip between processes, for custom training loops (`AsyncGossip`) and for the runs of `papers.acid.processes`.

The package does not depend on particular networks, data sets or the settings of the papers. Both uses share:

- `vectors`: a worker's parameters and auxiliary variable, and the lock that guards them.
- `averaging`: when a worker averages with which neighbour, and how.
- `exchange`: shared memory through which workers on the same host exchange vectors.
- `streams` and `ledger`: averagings between hosts, in chunks, and what outlives a broken connection.
- `wire`: messages over sockets, and the handshake that checks the shared key.

Only `AsyncGossip` (in `async_gossip`) uses:

- `start`: the comparison of all workers' settings, and their connection.
- `server` and `client`: the service that tracks the workers, and a worker's connection to it.
- `means` and `reduction`: the service's and a worker's part in a mean over workers.
- `buffers`: the tensors of a model that are not trained.
- `parameters` and `edits`: the synchronisation of a model with its worker's vectors, also after loads.
- `steps` and `unseen_updates`: the detection of the optimiser's steps, and of updates without one.
- `weight_copies`: the copies of the weights that some optimisers keep.
"""
