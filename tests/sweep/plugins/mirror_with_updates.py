"""The sweep's mirror, for an author who follows a move with `member_update`."""

from serfd.hooks import hookimpl
from tests.sweep.plugins import mirror

Settings = mirror.Settings
member_join, member_leave, member_failed = (
    mirror.member_join,
    mirror.member_leave,
    mirror.member_failed,
)


@hookimpl
async def member_update(agent, members, before):
    changes = zip(members, before, strict=True)
    lines = "".join(f"{new.name}\t{new.ip}\t{old.ip}\n" for new, old in changes)
    await mirror.run(agent, "update", lines)
