"""Publish this host's SSH key, and collect the keys of all members."""

import re
from pathlib import Path

from serfd.hooks import Agent, Member, Struct, hookimpl, keep_in_step

VALID = re.compile(r"[\w.-]+,[\w.:]+ ssh-ed25519 [\w+/]+\n")


class Plugin:
    class Settings(Struct):
        path: str
        public_key: str = "/etc/ssh/ssh_host_ed25519_key.pub"

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self.path = Path(settings.path)
        keep_in_step(agent, self.update, all_members=True, while_isolated=True)

    @hookimpl
    def first_tags(self, settings: Settings) -> dict[str, str]:
        return {"ssh": Path(settings.public_key).read_text().split()[1]}

    def update(self, members: list[Member]) -> None:
        lines = [f"{it.name},{it.ip} ssh-ed25519 {it.tags.get('ssh', '')}\n" for it in members]
        draft = self.path.with_suffix(".new")
        draft.write_text("".join(filter(VALID.fullmatch, lines)))
        draft.chmod(0o644)
        draft.replace(self.path)  # so that ssh never reads half a file
