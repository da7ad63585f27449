"""The links of the Debian package's pages lead to files that the package has."""

import pytest

from scripts.packaged_links import adapt

UNCHANGED = "[a](page.md#top) [b](#top) [c](https://example.org/)\n```\nhooks[0](event)\n```\n"


@pytest.mark.parametrize(
    ("written", "packaged"),
    [
        (UNCHANGED, UNCHANGED),
        ("[Settings](../conf/serfd.toml)", "[Settings](../examples/serfd.toml)"),
        ("[deploy](../conf/examples/site/deploy)", "[deploy](../examples/site/deploy)"),
        ("[Changes](../CHANGELOG.md)", "[Changes](../changelog.gz)"),
        ("[A\ntest](../tests/a.md#b)", "A\ntest (`tests/a.md` in serfd's source)"),
    ],
)
def test_a_link_follows_its_file_or_becomes_text(tmp_path, written, packaged):
    for name in ("docs/page.md", "examples/serfd.toml", "examples/site/deploy", "changelog.gz"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    page = tmp_path / "docs/page.md"
    page.write_text(written)
    adapt(tmp_path)
    assert page.read_text() == packaged
