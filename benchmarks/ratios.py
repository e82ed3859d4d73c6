"""Measures the cost of this project's code as ratios to a simple baseline in the same run.

Call `python benchmarks/ratios.py NAME` or `unlocked bench NAME`, where NAME is gossip, processes or forward_gradient.
The scripts with these names in `benchmarks/` measure more.
"""

import argparse
import importlib
import json

import pages

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=["gossip", "processes", "forward_gradient"])
    parser.add_argument("--turns", type=int, default=7, help="number of timings of each implementation (default: 7)")
    parser.add_argument("--width", type=float, default=1.0, help="of forward_gradient's net (default: 1)")
    parser.add_argument("--json", action="store_true", help="print JSON")
    options = parser.parse_args()
    module = importlib.import_module(options.name)
    numbers = module.ratios(pages.Options(options.turns, width=options.width))
    for row in [] if options.json else pages.meant(numbers, module.MEANINGS):
        print(f"{row['measure']:<32} {row['value']:>8.3f}  {row['meaning']}")
    if options.json:
        print(json.dumps(numbers, indent=1))
