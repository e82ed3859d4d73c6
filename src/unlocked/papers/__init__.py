"""The registry of papers.

The packages from `planning` up contain nothing specific to one paper; they look papers up here.
"""

from unlocked.papers.acid.paper import PAPER as ACID
from unlocked.papers.forward_gradient.paper import PAPER as FORWARD_GRADIENT
from unlocked.papers.run import Paper

PAPERS: dict[str, Paper] = {paper.key: paper for paper in (ACID, FORWARD_GRADIENT)}
