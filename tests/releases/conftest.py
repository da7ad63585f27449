from pathlib import Path

import pytest


def version_of(release):
    """Return the numbers of a release's folder; as text, 0.10.0 would come before 0.2.0."""
    return tuple(map(int, release.name.split(".")))


RELEASES = sorted(
    (path.parent for path in Path(__file__).parent.glob("*/surface.json")), key=version_of
)


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    """The folder in which `record.py` recorded a release."""
    return request.param


def only(*versions):
    """Run a test with these releases alone."""
    folders = [Path(__file__).parent / version for version in versions]
    return pytest.mark.parametrize("release", folders, ids=versions)


def since(version):
    """Run a test with this release and all later ones."""
    versions = [release.name for release in RELEASES]
    return only(*versions[versions.index(version) :])
