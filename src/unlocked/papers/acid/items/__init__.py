"""The tables and figures of A²CiD²: the paper's own, and ours."""
