"""serfd: a cluster agent that speaks Serf and runs plugins in-process."""

import sys

from serfd.former_paths import FormerPaths

__version__ = "0.12.0"

sys.meta_path.insert(0, FormerPaths())
