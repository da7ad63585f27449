"""How Sphinx makes the documentation site (`make docs`) and the man pages (`make man`).

The pages are the repository's Markdown files. Files of other kinds that they link to become pages
too; the example configuration becomes the reference of the settings.
"""

import json
import os
import re
import tomllib
from pathlib import Path

from docutils import nodes
from pygments.lexers.special import TextLexer
from sphinx.highlighting import lexers
from sphinx.search.en import SearchEnglish

import serfd
from scripts import reference_pages

ROOT = Path(__file__).parents[2]
HOME = "docs/README"
SUBINDEXES = {"docs/internals/README", "docs/spec/README"}
"""The pages whose tables list further pages, which become their submenus."""
MOVED = tomllib.loads((ROOT / "docs/site/moved.toml").read_text())
"""The new addresses of pages and headings, by their old ones."""
OF_SERF = {f"docs/spec/{name}" for name in ("gossip", "serf", "rpc", "agent", "cli")}
"""The menu leaves these out."""
KEYWORDS = {
    "# Once per cluster": ("once",),
    "## Page when a host is down": ("member-down", "member-up", "member_down", "member_up"),
}
"""The headings that the search shows first for these words."""
REFERENCE = {"conf/serfd": reference_pages.settings}

project = "serfd"
release = serfd.__version__
extensions = ["myst_parser"]
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 4
smartquotes = False
nitpicky = True
root_doc = HOME
# Pygments does not know these languages; forges do.
lexers.update(dict.fromkeys(("dnsmasq", "haproxy", "named", "unbound"), TextLexer()))


def linked_files():
    """Return the pages and the text files that they link to, relative to the repository."""
    pages = [*ROOT.glob("*.md"), *ROOT.glob("[a-z]*/README.md"), *ROOT.glob("docs/**/*.md")]
    targets = {
        Path(os.path.normpath(page.parent / target))
        for page in pages
        for target in re.findall(r"\]\(([^)#:\s]+)", page.read_text())
    }
    kinds = {".md", ".toml", ".py", ".txt", ".service", ".j2"}
    files = {*pages, *(path for path in targets if path.is_file() and path.suffix in kinds)}
    return sorted(str(path.relative_to(ROOT)) for path in files)


include_patterns = linked_files()
exclude_patterns = [".*", "build", "dist"]
source_suffix = {Path(name).suffix: "markdown" for name in include_patterns}

html_theme = "furo"
html_title = f"serfd {release}"
html_copy_source = False
html_extra_path = ["index.html"]
html_static_path = ["static"]
html_css_files = ["style.css"]
html_js_files = ["tables.js"]
html_show_copyright = False
html_search_scorer = str(ROOT / "docs/site/scorer.js")

man_pages = [
    ("docs/reference/serfd", "serfd", "a cluster agent that speaks Serf's protocol", [], 8),
    ("docs/reference/serfctl", "serfctl", "control a cluster agent", [], 1),
    ("conf/serfd", "serfd.toml", "configuration of serfd", [], 5),
    ("docs/guides/plugins", "serfd-plugins", "write plugins for serfd", [], 7),
    ("docs/reference/rpc", "serfd-rpc", "control serfd over RPC", [], 7),
]


class English(SearchEnglish):
    """The search's language, in which the words of `once` and `member-down` are no stop words."""

    stopwords = SearchEnglish.stopwords - {"once", "down", "up"}


def page(app, name, text):
    """Change the text of a page before it is parsed, and write those that are not Markdown."""
    path = Path(app.env.doc2path(name, base=False))
    if name in REFERENCE:
        text[0] = REFERENCE[name](text[0])
    elif path.suffix != ".md":
        text[0] = "---\norphan: true\n---\n" + reference_pages.source(path, text[0])
    else:
        # Files are pages here: [docs/upgrading.md](...) becomes a link to "upgrading".
        text[0] = re.sub(r"\[(?:docs/)?([\w/-]+)\.md\]\(", r"[\1](", text[0])
        if not name.startswith("docs/spec/"):
            text[0] = re.sub(r"^\| key \|.*\n(?:\|.*\n)+", indexed, text[0], flags=re.MULTILINE)
            text[0] = re.sub(r"^#.*\n\n", with_keywords, text[0], flags=re.MULTILINE)
    if name in OF_SERF:
        text[0] = "---\norphan: true\n---\n" + text[0]
    elif name == HOME:
        text[0] += menu(text[0])
    elif name in SUBINDEXES:
        listed = text[0].partition("## Serf itself")[0]
        pages = re.findall(r"^\| \[.*?\]\((.*?)\)", listed, re.MULTILINE)
        text[0] = text[0].replace("\n\n", f"\n{toctree(pages)}\n", 1)


def indexed(table):
    """Return a table of settings with index entries, which the search ranks first.

    Keys that are plain words, such as `dns`, get none, or they would outrank whole pages.
    """
    keys = re.findall(r"^\| `(\w+_\w+)", table[0], re.MULTILINE)
    return index_entries(keys) + table[0]


def with_keywords(heading):
    """Return a heading with the index entries of its KEYWORDS."""
    return heading[0] + index_entries(KEYWORDS.get(heading[0].strip(), ()))


def index_entries(words):
    """Return the directives that make these words lead to the text that follows."""
    return "".join(f"```{{index}} ! {word}\n```\n\n" for word in words)


def menu(home):
    """Return the menu of the site: the lists of links on the start page, with their headings."""
    parts = []
    for caption, links in re.findall(r"^## (.*)\n\n((?:- .*\n)+)", home, re.MULTILINE):
        entries = re.sub(r"^- \[(.*?)\]\((.*?)\).*", r"\1 <\2>", links, flags=re.MULTILINE)
        parts.append(toctree([f":caption: {caption}", *entries.splitlines()]))
    return "".join(parts)


def toctree(lines):
    """Return a part of the site's menu, from its options and entries."""
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def new_address(app, old_page, target):
    """Return a target of moved.toml as a link from the old page."""
    name, mark, heading = target.partition("#")
    return app.builder.get_relative_uri(old_page, f"docs/{name}") + mark + heading


def former_pages(app):
    """Yield a page for each one that is gone. Its link is for browsers without JavaScript."""
    for name, targets in MOVED.items():
        if "" in targets:
            link = new_address(app, f"docs/{name}", targets[""])
            body = f'<p>This page has <a href="{link}">moved</a>.</p>'
            yield f"docs/{name}", {"title": "Moved", "body": body}, "page.html"


def redirect(app, name, template, context, doctree):
    """Give a page the script that leads from its old addresses to the new ones."""
    if targets := MOVED.get(name.removeprefix("docs/")):
        links = {old: new_address(app, name, new) for old, new in targets.items()}
        app.add_js_file("redirect.js", **{"data-moved": json.dumps(links)})


def without_tables(app, doctree, name):
    """In man pages, turn each table into a list of its rows, and links into plain text.

    A table is wider than many terminals.
    """
    if app.builder.name != "man":
        return
    for link in list(doctree.findall(nodes.reference)):
        if "://" not in link.get("refuri", ""):
            link.replace_self(link.children)
    for table in list(doctree.findall(nodes.table)):
        heads, *rows = [[list(cell) for cell in row] for row in table.findall(nodes.row)]
        items = nodes.definition_list()
        for first, *others in rows:
            body = nodes.definition()
            for head, cell in zip(heads[1:], others, strict=True):
                if cell and len(others) > 1 and head:
                    cell[0].insert(0, nodes.Text(f"{head[0].astext()}: "))
                body += cell
            term = nodes.term("", "", *(first[0].children if first else ()))
            items += nodes.definition_list_item("", term, body)
        table.replace_self(items)


def setup(app):
    """Called by Sphinx."""
    app.add_search_language(English)
    app.connect("source-read", page)
    app.connect("doctree-resolved", without_tables)
    app.connect("html-collect-pages", former_pages)
    app.connect("html-page-context", redirect)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
