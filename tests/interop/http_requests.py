"""Ask a real program over HTTP."""

import urllib.error
import urllib.parse
import urllib.request

from tests.end_to_end.processes import LIMIT


def get(url: str) -> tuple[int, str]:
    """Return status and body, or 0 and the error if there is no answer."""
    try:
        with urllib.request.urlopen(url, timeout=LIMIT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)
