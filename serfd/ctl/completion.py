"""Shell completion scripts for serfctl, generated from its table of commands."""

from __future__ import annotations

lazy from collections.abc import Callable, Collection

lazy from serfd.config.options import Option
lazy from serfd.ctl.command_table import Command

_MEMBER_PLACEHOLDER = "MEMBER"

_PATH_PLACEHOLDERS = ("FILE", "DIR")
_BASH_FILES = "compopt -o default"
_ZSH_ESCAPES = str.maketrans({"[": "\\[", "]": "\\]", ":": "\\:", "\\": "\\\\", "'": "'\\''"})

_LIST_MEMBERS = (
    "serfctl members -rpc-timeout 2s 2>/dev/null </dev/null "
    "| cut -d ' ' -f 1 | grep -Ex '[A-Za-z0-9._:-]+'"
)
"""Prints the names of the agent's members, without unusual ones: a shell may execute them."""


def bash(commands: Collection[Command]) -> str:
    """Return a script for bash 4 and later."""
    cases = []
    for command in commands:
        rows = [
            f"            -{option.name}) {_bash_words(option)} ;;"
            for option in command.options
            if not option.flag
        ]
        rows += [f"            {verb}) {_BASH_FILES} ;;" for verb in _file_verbs(command)]
        options = " ".join([f"-{option.name}" for option in command.options])
        arguments = _arguments(command, commands)
        words = f"words='{' '.join(filter(None, (options, arguments)))}'"
        if _takes_members(command):
            words += "; [[ $current == -* ]] || words=$(_serfctl_members)"
        rows.append(f"            *) {words} ;;")
        body = "\n".join(rows)
        cases.append(
            f'        {command.name})\n            case "$before" in\n{body}\n            esac ;;'
        )
    names = " ".join([command.name for command in commands])
    # Options may have one or two dashes. bash splits a word at `=`, which may precede a value.
    return f"""\
# Completes serfctl in bash: serfctl completion bash > /etc/bash_completion.d/serfctl
_serfctl_members() {{
    {_LIST_MEMBERS}
}}
_serfctl() {{
    local current="${{COMP_WORDS[COMP_CWORD]}}" before="${{COMP_WORDS[COMP_CWORD-1]}}"
    local words='' dashes=''
    if [[ $current == = ]]; then
        current=''
    elif [[ $before == = ]]; then
        before="${{COMP_WORDS[COMP_CWORD-2]}}"
    fi
    [[ $before == --* ]] && before="${{before#-}}"
    [[ $current == --* ]] && dashes=- && current="${{current#-}}"
    COMPREPLY=()
    if ((COMP_CWORD == 1)); then
        words='{names}'
    else
        case "${{COMP_WORDS[1]}}" in
{chr(10).join(cases)}
        esac
    fi
    local word
    for word in $(compgen -W "$words" -- "$current"); do
        COMPREPLY+=("$dashes$word")
    done
}}
complete -F _serfctl serfctl
"""


def zsh(commands: Collection[Command]) -> str:
    """Return a script for zsh, to be put into a directory of `fpath` or sourced."""
    cases = []
    for command in commands:
        specs = []
        for option in command.options:
            many = "*" if option.many else ""
            spec = f"{many}-{option.name}[{_zsh_escaped(option.help)}]"
            if not option.flag:
                choices = " ".join(option.choices)
                offered = "_serfctl_members" if option.value == _MEMBER_PLACEHOLDER else ""
                offered = f"({choices})" if choices else offered
                offered = "_files" if option.value in _PATH_PLACEHOLDERS else offered
                spec += f":{_zsh_escaped(option.value.lower())}:{offered}"
            specs.append(f"'{spec}'")
        arguments = _arguments(command, commands)
        offered = "_serfctl_members" if _takes_members(command) else ""
        if _file_verbs(command):
            specs += [f"'1:action:({arguments})'", "'*:file:_files'"]
        else:
            specs.append(f"'*:argument:{f'({arguments})' if arguments else offered}'")
        joined = " \\\n                ".join(specs)
        cases.append(
            f"        {command.name})\n            _arguments \\\n                {joined} ;;"
        )
    described = "\n".join([f"        '{c.name}:{_zsh_escaped(c.summary)}'" for c in commands])
    return f"""\
#compdef serfctl
# Completes serfctl in zsh: serfctl completion zsh > "${{fpath[1]}}/_serfctl"
_serfctl_members() {{
    local -a members
    members=(${{(f)"$({_LIST_MEMBERS})"}})
    compadd "$@" -- $members
}}
_serfctl() {{
    local -a commands
    commands=(
{described}
    )
    if ((CURRENT == 2)); then
        _describe command commands
        return
    fi
    local command="$words[2]"
    shift words
    ((CURRENT--))
    case "$command" in
{chr(10).join(cases)}
    esac
}}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _serfctl "$@"
else
    compdef _serfctl serfctl
fi
"""


def fish(commands: Collection[Command]) -> str:
    """Return a script for fish."""
    rows = [
        "# Completes serfctl in fish:",
        "# serfctl completion fish > ~/.config/fish/completions/serfctl.fish",
        "function __serfctl_members",
        f"    {_LIST_MEMBERS}",
        "end",
        "complete -c serfctl -f",
    ]
    for command in commands:
        summary = _fish_quoted(command.summary)
        rows.append(f"complete -c serfctl -n __fish_use_subcommand -a {command.name} -d {summary}")
        seen = f"complete -c serfctl -n '__fish_seen_subcommand_from {command.name}'"
        for option in command.options:
            row = f"{seen} -o {option.name} -d {_fish_quoted(option.help)}"
            if option.value in _PATH_PLACEHOLDERS:
                row += " -rF"
            elif not option.flag:
                choices = " ".join(option.choices)
                offered = "(__serfctl_members)" if option.value == _MEMBER_PLACEHOLDER else choices
                row += " -x" + (f" -a '{offered}'" if offered else "")
            rows.append(row)
        arguments = _arguments(command, commands)
        if _takes_members(command):
            arguments = "(__serfctl_members)"
        if arguments:
            rows.append(f"{seen} -a '{arguments}'")
        for verb in _file_verbs(command):
            rows.append(f"complete -c serfctl -n '__fish_seen_subcommand_from {verb}' -F")
    return "\n".join(rows) + "\n"


SCRIPTS: dict[str, Callable[[Collection[Command]], str]] = {"bash": bash, "zsh": zsh, "fish": fish}
"""The generators, by shell."""


def _arguments(command: Command, commands: Collection[Command]) -> str:
    """Return the fixed words that a command's arguments can be, separated by spaces."""
    if command.arguments == "[COMMAND]":
        return " ".join([other.name for other in commands])
    return " ".join(filter(str.islower, command.arguments.replace("|", " ").split()))


def _file_verbs(command: Command) -> list[str]:
    """Return the fixed words after which a command takes a file."""
    return [form.split()[0] for form in command.arguments.split("|") if "FILE" in form]


def _takes_members(command: Command) -> bool:
    """Whether a command takes names of members."""
    return command.arguments.startswith(_MEMBER_PLACEHOLDER)


def _bash_words(option: Option) -> str:
    if option.value in _PATH_PLACEHOLDERS:
        return _BASH_FILES
    if option.value == _MEMBER_PLACEHOLDER:
        return "words=$(_serfctl_members)"
    return f"words='{' '.join(option.choices)}'"


def _zsh_escaped(text: str) -> str:
    """Escape a description within a zsh specification in single quotes."""
    return text.translate(_ZSH_ESCAPES)


def _fish_quoted(text: str) -> str:
    """Quote a description for fish."""
    escaped = text.replace("\\", "\\\\").replace("'", "\\'")
    return f"'{escaped}'"
