"""The tables and figures of forward gradients: the paper's own, and ours."""
