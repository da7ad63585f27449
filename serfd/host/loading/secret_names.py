"""How the names of secret settings are recognized."""

import re

SECRET_NAME = re.compile(r"token|secret|passw|key|auth(?!ority)", re.IGNORECASE)
"""What the name of a plugin's setting contains if its value is probably a secret."""
