"""`AsyncGossip` in Lightning, transformers and accelerate. Each module imports its own framework and no other."""
