import pytest

from tests.plugins.script.script_host import Running


@pytest.fixture(autouse=True)
def _end_hosts():
    with Running.cleanups:
        yield
