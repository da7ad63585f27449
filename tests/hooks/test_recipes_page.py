"""The plugins of docs/guides/recipes.md. tests/systemd/test_recipes.py follows the page's steps."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.end_to_end.pages import DOCS, SAVED, blocks


def test_the_page_shows_the_tested_files():
    plugins = [each for each in blocks("guides/recipes.md") if each.language == "python"]
    assert len(plugins) == 4
    for block in plugins:
        name = Path(SAVED.search(block.before)[1]).name
        assert block.text == (DOCS / "examples" / name).read_text()


@pytest.mark.parametrize(
    ("page", "name"),
    [
        ("plugins/script.md", "audit.sh"),
        ("guides/recipes.md", "deploy.sh"),
        ("guides/latest-version.md", "follow-cert.sh"),
    ],
)
def test_the_pages_show_the_tested_scripts(page, name):
    scripts = [each.text for each in blocks(page) if each.language == "bash"]
    assert scripts == [(DOCS / "examples" / name).read_text()]


@pytest.mark.slow
def test_their_own_tests_pass_outside_the_project(tmp_path):
    shutil.copytree(DOCS / "examples", tmp_path, dirs_exist_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", "test_recipes.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


def test_each_plugin_of_the_manual_leaves_the_choice_of_its_events_to_on_event():
    pages = [str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")]
    texts = [block.text for page in pages for block in blocks(page)]
    hooks = [text for text in texts if "def user_event(" in text]
    assert hooks
    assert [hook for hook in hooks if "if event.name" in hook] == []
