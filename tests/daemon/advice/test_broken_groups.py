"""`serfd --check` warns of a resource that would never find what it follows."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.daemon


@pytest.mark.parametrize(
    ("follows", "more", "warning"),
    [
        ("db", "", ""),
        ("db", "own_process = true", ""),
        ("db", "plugins.vip.own_process = true", "own_process = false in [plugins.vip]"),
        ("db", "plugins.owner.own_process = true", "own_process = false in [plugins.owner]"),
        ("dbb", "", "did you mean 'db'?"),
        ("db", "plugins.owner.things.db.follows = '192.0.2.1'", "which is a circle"),
    ],
)
def test_a_group_that_cannot_work_is_named(tmp_path, follows, more, warning):
    (tmp_path / "serfd.toml").write_text(
        f"""
        bind = "127.0.0.1"
        plugins.owner.things.db.gained = "true"
        plugins.vip.addresses."192.0.2.1/24" = {{ interface = "lo", follows = "{follows}" }}
        {more}
        """
    )
    command = [sys.executable, "-m", "serfd.daemon", "--check", "--config-dir", tmp_path]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert warning in said
    assert ("192.0.2.1/24 will never run" in said) == bool(warning)
