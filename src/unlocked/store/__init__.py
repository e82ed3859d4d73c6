"""Run records on disk: writing, reading, checking and packing them."""
