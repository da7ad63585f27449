"""The question with which a candidate asks a member to be its lookout (docs/spec/leases.md)."""

from typing import Final

from serfd.agent.asking import Topic

LOOKOUT: Final = Topic("/lookout", bytes, bool)
"""The question is a digest of the candidate's resources. The answer says whether the member will
remember them."""
FILE: Final = "lookout.json"
"""Where a lookout keeps what it remembers, in `state_dir`."""
