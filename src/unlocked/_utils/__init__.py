"""Small helpers that know nothing of runs or papers. They use only the standard library."""
