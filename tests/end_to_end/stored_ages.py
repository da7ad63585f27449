"""Makes a stored failure older, since no test can wait for a day."""

import json


def age_the_missing(state_dir, seconds):
    """Let each member that a stopped daemon misses have been missing for this long."""
    path = state_dir / "members.json"
    stored = json.loads(path.read_text())
    for row in stored["state"]["missing"]:
        row["age"] = seconds
    path.write_text(json.dumps(stored))
