"""Keep the addresses of servers in a file, one per line."""

from collections.abc import Callable, Sequence

from serfd.hooks import FilePlugin, FileSettings, Member, RenderError


class Plugin(FilePlugin):
    Settings = FileSettings

    def renderer(self, settings: FileSettings) -> Callable[..., bytes]:
        return addresses


def addresses(members: Sequence[Member], me: Member, old: bytes | None) -> bytes:
    for member in members:
        if "port" not in member.tags:
            raise RenderError(f"{member.name} has no tag `port`")
    return "".join(f"{member.ip}:{member.tags['port']}\n" for member in members).encode()
