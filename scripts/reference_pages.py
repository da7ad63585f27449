"""Write the reference of options, commands and settings as Markdown, from the code's own tables.

`generated_pages.py` writes two of these pages to `docs/`; `docs/site/conf.py` uses the rest.
"""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from textwrap import dedent

from scripts import settings_tables
from serfd.base.errors import EXIT_CANNOT, EXIT_CONFIG, EXIT_DONE, EXIT_NOT_LEFT
from serfd.config.options import Option, explain
from serfd.ctl.command_table import AGENT_OPTIONS, COMMANDS, ENVIRONMENT
from serfd.daemon.main import OPTIONS

_SETTING = re.compile(r"#?([a-z0-9_]+ = .*)")
_GROUP = re.compile(r"# --- (.*) ---")
_CODE = re.compile(r"(`[^`]*`)")
_LANGUAGES = {".py": "python", ".service": "ini", ".j2": "jinja"}
_OTHER_TABLES = ("docs/concepts/services.md", "docs/guides/deploys.md", "docs/guides/plugins.md")
"""Pages whose tables of settings are not generated."""

_SERFD = f"""\
# serfd: the daemon

## Synopsis

`serfd [options]`

## Description

serfd joins machines into a cluster, speaks Serf's gossip and RPC, and runs plugins. It stays in the
foreground and logs to stderr. For example:

```sh
serfd --node agent-one --bind 10.0.0.7:7946 --join 10.0.0.8
```

## Options

Options take precedence over configuration files, which have more settings. One dash or two,
`-node NAME` or `-node=NAME`: all mean the same. `serfd agent` accepts the same options, and logs to
stdout as Serf does.

%s

## Signals

SIGHUP
: Read the configuration again. An invalid configuration changes nothing, but a broken drop-in
  affects only that plugin.
  During the start, serfd remembers the signal, and reloads as soon as it is up.

SIGINT
: Leave the cluster and exit. With `skip_leave_on_interrupt`, only exit.

SIGTERM
: Exit. The other members see this node as failed, unless `leave_on_terminate` is set.

SIGUSR1
: Write all metrics to stderr.

SIGUSR2
: The same as SIGTERM, but the exit status is {EXIT_DONE}. For service managers.

SIGQUIT
: Write the stacks of all threads to stderr and exit.

## Exit status

{EXIT_DONE}
: The node left the cluster, or its service manager stopped it.

{EXIT_NOT_LEFT}
: A signal stopped serfd before the node had left.

{EXIT_CANNOT}
: serfd could not start or continue; the reason is on stderr, and may be temporary.

{EXIT_CONFIG}
: The command line or the configuration is invalid.
"""

_SERFCTL = """\
# serfctl: the command line

## Synopsis

`serfctl COMMAND [options] [arguments]`

## Description

serfctl controls a running daemon over RPC. `serfctl help COMMAND` prints the help of a command.
In it, *this member* is the one whose daemon serfctl talks to. Error messages and the command
`agent` call the daemon *the agent*, and the option `-node` names a member, as in Serf.

At a terminal, `serfctl status` wraps its lines. It also does so under `ssh -t`. In a script, use
`-json`.

## Commands

%s

## Options for the connection

All commands that ask a daemon have these options:

%s

## Environment

%s

## Exit status

0
: The command succeeded.

1
: It failed; the reason is on stderr.

2
: With `event -wait`: a handler has not finished in time.

3
: With `event -wait`: a member cannot tell. With `run`: a member that should run the job is down.

127
: There is no such command.

130
: Ctrl-C has interrupted it.
"""


_SETTINGS = """\
# serfd.toml: the configuration

## Description

`serfd --config FILE` reads this file, and `serfd --example-config` prints one with all settings.
Here they are with their defaults. [Configuration](/docs/operate/configuration.md) explains how
files are merged, checked and reloaded."""


def serfd() -> str:
    """Return the page about the daemon's options, signals and exit statuses."""
    return _SERFD % _options(OPTIONS)


def serfctl() -> str:
    """Return the page about serfctl and each of its commands."""
    variables = re.findall(r"^  (\S+(?:, \S+)*)  (.*)$", ENVIRONMENT, re.MULTILINE)
    return _SERFCTL % (
        "\n\n".join(_commands()),
        _options(AGENT_OPTIONS),
        _definitions((f"`{name}`", prose(text)) for name, text in variables),
    )


def settings(example: str) -> str:
    """Return the page about all settings, from the text and comments of conf/serfd.toml."""
    parts = [_SETTINGS]
    level = "###"
    for paragraph in example.partition("\n#\n")[2].split("\n\n"):
        lines = paragraph.strip().splitlines()
        comment = "\n".join(line[2:] for line in lines if re.match(r"#( |$)", line))
        if group := _GROUP.fullmatch(lines[0]):
            parts.append(f"## {group[1].partition(':')[0]}")
        elif lines[-1].startswith("["):
            parts.append(f"### {lines[-1]}\n\n{prose(comment)}")
            level = "####"
        elif keys := [key[1] for line in lines if (key := _SETTING.fullmatch(line))]:
            # The site's search ranks a heading above any mention in a text.
            parts.append(f"{level} {keys[0].partition(' ')[0]}")
            term = " or ".join(f"`{key}`" for key in keys)
            parts.append(_definitions([(term, prose(comment))]))
        else:
            parts.append(prose(comment))
    return "\n\n".join([*parts, "## Settings of services and plugins", _other_settings()])


def _other_settings() -> str:
    """Return a list of links to the pages that have tables of settings."""
    root = Path(__file__).parents[1]
    pages = {*settings_tables.find_pages(), *(root / name for name in _OTHER_TABLES)}
    # A link without a text shows the title of its page.
    return "\n".join(f"- [](/{page.relative_to(root)})" for page in sorted(pages))


def source(path: Path, text: str) -> str:
    """Return a page that shows a file of the repository."""
    return f"# {path}\n\n`````{_LANGUAGES.get(path.suffix, 'text')}\n{text}\n`````\n"


def _commands() -> Iterator[str]:
    for command in COMMANDS.values():
        own = [option for option in command.options if option not in AGENT_OPTIONS]
        words = ("serfctl", command.name, "[options]" if command.options else "", command.arguments)
        yield f"### {command.name}"
        yield f"`{' '.join(filter(None, words))}`"
        yield prose(f"{command.summary}.\n{command.about}".strip())
        yield f"```sh\n{command.example}\n```"
        if own:
            yield _options(own)


def _options(options: Iterable[Option]) -> str:
    return _definitions(
        (f"`-{option.name} {option.value}".rstrip() + "`", prose(explain(option)))
        for option in options
    )


def _definitions(items: Iterable[tuple[str, str]]) -> str:
    """Return a definition list; a definition may have several paragraphs."""
    return "\n\n".join(f"{term}\n: " + text.replace("\n", "\n  ") for term, text in items)


def prose(text: str) -> str:
    """Return plain text as Markdown; indented lines are an example."""
    parts = []
    for part in re.split(r"((?:^ .*\n?)+)", text, flags=re.MULTILINE):
        if part.startswith(" "):
            parts.append(f"```text\n{dedent(part).rstrip()}\n```")
        elif part.strip():
            words = _CODE.split(part.strip())
            words[::2] = [re.sub(r"([\\*_<\[\]|])", r"\\\1", word) for word in words[::2]]
            plain = "".join(words)
            parts.append(re.sub(r"\bdocs/[\w/-]+\.md\b", r"[\g<0>](/\g<0>)", plain))
    return "\n\n".join(parts)
