"""Keep the live members in a YAML file that all users can read."""

from pathlib import Path

import yaml

from serfd.hooks import Agent, Member, Needs, Struct, hookimpl, keep_in_step


class Plugin:
    class Settings(Struct):
        directory: str

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self.path = Path(settings.directory, "members.yaml")
        keep_in_step(agent, self.update, allow_empty=True, while_isolated=True)

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        needs.directory(settings.directory, "holds the YAML inventory")

    def update(self, members: list[Member]) -> None:
        draft = self.path.with_suffix(".new")
        draft.write_text(yaml.safe_dump([each.as_json() for each in members], sort_keys=False))
        draft.chmod(0o644)
        draft.replace(self.path)
