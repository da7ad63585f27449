from pathlib import Path

import pytest

HERE = Path(__file__).parent
SAMPLES = {number: f"0.{number}.0" for number in range(1, 15)}
SAMPLES |= {15: "0.16.0", 16: "0.17.0", 17: "0.18.0", 18: "0.19.0"}
"""For each format of the stored files, the release whose files stand for it.

Format 17 is what 0.18.0 stores, as it was released: commit bf739884."""
NEWEST = max(SAMPLES)


@pytest.fixture(params=SAMPLES)
def stored_format(request):
    return request.param


@pytest.fixture
def sample(stored_format):
    """The folder with the files that `record.py` has let a release store."""
    return HERE / SAMPLES[stored_format] / "stored"


def formats(first, last=NEWEST):
    """Run a test with the samples of these formats and of all between them."""
    return pytest.mark.parametrize("stored_format", range(first, last + 1))
