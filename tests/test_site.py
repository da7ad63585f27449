"""The documentation site and the man pages, which docs/site/conf.py makes from the same files."""

import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from docutils.nodes import make_id
from playwright.sync_api import Page, sync_playwright

from scripts.generated_pages import pages
from serfd.ctl.command_table import COMMANDS
from serfd.daemon.main import HELP
from tests.end_to_end.processes import LIMIT
from tests.programs import CHROMIUM_OPTIONS, require
from tests.releases.sources import LAST_COMMIT

ROOT = Path(__file__).parents[1]
START = ROOT / "docs/README.md"
MOVED = tomllib.loads((ROOT / "docs/site/moved.toml").read_text())
INDEXES = {START: "-", ROOT / "docs/internals/README.md": "|", ROOT / "docs/spec/README.md": "|"}
"""The pages that list pages, each with the character that begins its entries."""


def build(builder: str, target: Path, doctrees: Path) -> None:
    """Run Sphinx; every warning is an error."""
    done = subprocess.run(
        [
            sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning",
            "--conf-dir=docs/site", f"--doctree-dir={doctrees}", f"--builder={builder}",
            ".", target,
        ],
        cwd=ROOT, env={**os.environ, "PYTHONPATH": "."}, capture_output=True, text=True,
        timeout=300,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture(scope="module")
def doctrees(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where Sphinx keeps the pages that it has read."""
    return tmp_path_factory.mktemp("doctrees")


@pytest.fixture(scope="module")
def man_pages(tmp_path_factory: pytest.TempPathFactory, doctrees: Path) -> dict[str, str]:
    """Every man page as `man` shows it."""
    folder = tmp_path_factory.mktemp("man")
    build("man", folder, doctrees)
    man = [require("man"), "--warnings", "--no-hyphenation", "--no-justification", "-l"]
    shown = {}
    for page in folder.iterdir():
        done = subprocess.run(
            [*man, page], capture_output=True, text=True, timeout=60,
            env={"LC_ALL": "C.UTF-8", "MANWIDTH": "80", "PATH": os.environ["PATH"]},
        )  # fmt: skip
        assert (done.returncode, done.stderr) == (0, ""), page.name
        shown[page.name] = done.stdout
    return shown


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, doctrees: Path) -> str:
    """The address of the site's folder."""
    folder = tmp_path_factory.mktemp("site")
    build("html", folder, doctrees)
    return folder.as_uri()


@pytest.fixture(scope="module")
def tab() -> Iterator[Page]:
    """A tab of Debian's Chromium."""
    path = require("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=path, args=CHROMIUM_OPTIONS).new_page()


def options(usage: str) -> set[str]:
    """Return the options in the output of `--help`."""
    found = set(re.findall(r"^  (-[\w-]+)", usage, re.MULTILINE))
    assert found
    return found


def search(site: str, tab: Page, word: str) -> list[str]:
    """Return the addresses that the site's search finds, best first."""
    tab.goto(f"{site}/search.html?q={word}")
    tab.get_by_text("Search finished").wait_for(timeout=LIMIT * 1000)
    return [link.get_attribute("href") for link in tab.locator("ul.search > li > a").all()]


def test_the_generated_pages_are_current() -> None:
    for page, content in pages().items():
        assert page.read_text(encoding="utf-8") == content, f"{page.name}: run `make reference`"


def test_the_pages_that_sphinx_generates_need_no_extra() -> None:
    """`make deb` builds the man pages in an environment that lacks these modules."""
    program = """if True:
        import runpy, sys
        sys.modules.update(dict.fromkeys(sys.argv[1:]))
        for name, write in runpy.run_path("docs/site/conf.py")["REFERENCE"].items():
            print(write(open(f"{name}.toml").read()))
    """
    extras = ["cronsim", "h2", "OpenSSL", "prometheus_client", "re2", "service_identity"]
    page = subprocess.check_output([sys.executable, "-c", program, *extras], cwd=ROOT, text=True)
    assert "- [](/docs/plugins/metrics.md)" in page


def test_the_start_page_leads_to_every_page() -> None:
    linked = {
        (index.parent / target).resolve()
        for index, line in INDEXES.items()
        for target in re.findall(rf"^[{line}] \[.*?\]\((.*?)\)", index.read_text(), re.MULTILINE)
    }
    written = {*ROOT.glob("*.md"), *ROOT.glob("[a-z]*/README.md"), *ROOT.glob("docs/**/*.md")}
    assert written - linked == {START}, "add a line for each page to docs/README.md"


def test_each_page_of_the_last_release_exists_or_has_a_new_address() -> None:
    listing = ["git", "ls-tree", "-r", "--name-only", f"{LAST_COMMIT}:docs"]
    files = subprocess.check_output(listing, cwd=ROOT, text=True).split()
    former = {name.removesuffix(".md") for name in files if name.endswith(".md")}
    gone = {name for name in former | MOVED.keys() if not (ROOT / f"docs/{name}.md").exists()}
    assert gone == {name for name, targets in MOVED.items() if "" in targets}


def test_each_new_address_exists() -> None:
    for targets in MOVED.values():
        for target in targets.values():
            name, _, heading = target.partition("#")
            headings = re.findall(r"^#+ (.*)", (ROOT / f"docs/{name}.md").read_text(), re.MULTILINE)
            assert heading in {"", *map(make_id, headings)}, target


@pytest.mark.slow
@pytest.mark.interop("man")
def test_the_man_pages_have_every_option_and_no_warning(man_pages: dict[str, str]) -> None:
    assert man_pages.keys() == {
        "serfd.8", "serfctl.1", "serfd.toml.5", "serfd-plugins.7", "serfd-rpc.7",
    }  # fmt: skip
    serfd, serfctl = (
        set(re.findall(r"^ *(-[\w-]+)", man_pages[page], re.MULTILINE))
        for page in ("serfd.8", "serfctl.1")
    )
    assert serfd == options(HELP)
    assert serfctl == {
        option
        for command in COMMANDS.values()
        if command.options
        for option in options(command.help())
    }
    example = (ROOT / "conf/serfd.toml").read_text()
    for setting in re.findall(r"^#?([a-z0-9_]+ = ).", example, re.MULTILINE):
        assert f"       {setting}" in man_pages["serfd.toml.5"]
    words = " ".join(man_pages["serfctl.1"].split())
    for command in COMMANDS.values():
        assert f" {command.summary}. ".replace("`", "") in words


@pytest.mark.slow
def test_all_links_of_the_site_lead_somewhere(tmp_path: Path, doctrees: Path) -> None:
    build("dummy", tmp_path, doctrees)


@pytest.mark.interop("chromium")
@pytest.mark.parametrize("word", ["drain", "lease", "snapshot"])
def test_the_search_lists_the_manual_before_the_specification_and_the_changelog(
    site: str, tab: Page, word: str
) -> None:
    found = search(site, tab, word)
    manual, specification, changelog = (
        [rank for rank, address in enumerate(found) if re.match(part, address)]
        for part in ("docs/(?!spec|internals)", "docs/spec/", "CHANGELOG")
    )
    assert max(manual) < min(specification)
    assert max(specification) < min(changelog)


@pytest.mark.interop("chromium")
@pytest.mark.parametrize(
    ("word", "best", "also"),
    [
        ("once", "docs/concepts/once.html", "docs/guides/sending-events.html"),
        ("member-down", "docs/guides/alerts.html", "docs/plugins/script.html"),
    ],
)
def test_the_search_finds_names_that_are_also_common_words(
    site: str, tab: Page, word: str, best: str, also: str
) -> None:
    found = [address.partition("#")[0] for address in search(site, tab, word)]
    assert found[0] == best
    assert also in found


@pytest.mark.interop("chromium")
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("operate/drop-ins.html", "guides/plugins.html#the-plugin-directory"),
        ("operate/drop-ins.html#who-may-write", "guides/plugins.html#who-may-write"),
        ("concepts/event-delivery.html#coalescing", "guides/sending-events.html#coalescing"),
        (
            "concepts/once.html#page-when-a-host-is-down",
            "guides/alerts.html#page-when-a-host-is-down",
        ),
        ("plugins/script.html#what-you-can-rely-on", "plugins/script.html#order"),
        ("concepts/once.html#order", "concepts/once.html#order"),
    ],
)
def test_an_old_address_leads_to_the_new_one(site: str, tab: Page, old: str, new: str) -> None:
    tab.goto("about:blank")
    tab.goto(f"{site}/docs/{old}", wait_until="commit")
    tab.wait_for_url(f"{site}/docs/{new}", timeout=LIMIT * 1000)
    assert tab.locator(":target").count() == 1


@pytest.mark.interop("chromium")
@pytest.mark.parametrize("width", [320, 375, 800, 1024, 1280])
def test_troubleshooting_fits_the_window(site: str, tab: Page, width: int) -> None:
    tab.set_viewport_size({"width": width, "height": 800})
    tab.goto(f"{site}/docs/operate/troubleshooting.html")
    hidden = tab.locator("html, .content, .table-wrapper").evaluate_all(
        "boxes => boxes.map(box => box.scrollWidth - box.clientWidth)"
    )
    assert set(hidden) == {0}
