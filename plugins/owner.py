"""Run something on one member of the cluster: a systemd unit, or commands.

    [plugins.owner.things.backup]
    unit = "backup.timer"
    tags = { role = "db" }

Each resource belongs to one member, which starts its unit; the others stop it. That is the member
which holds its lease (`serfd.hooks.OwnedResource`).
"""

import json
import math
import re
from collections.abc import Mapping
from functools import partial

from serfd.hooks import (
    Agent,
    HolderError,
    HttpAnswer,
    HttpRequest,
    Needs,
    OwnedResource,
    OwnedThings,
    Query,
    ResourceSettings,
    Struct,
    hookimpl,
    problem,
    readable,
)

THINGS_MAX = 64
"""Resources of one table."""
ANSWER_MAX = 900
"""Bytes of the answer to a query; a node may send 1024, including its own name."""
RESTART_GRACE = 30.0
"""Seconds for which systemd may retry a unit's failed start before that is a problem."""

_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_UNIT = re.compile(r"[\w:.\\@][\w:.\\@-]*\.(service|timer|target|socket|path|mount)", re.ASCII)


class ThingSettings(ResourceSettings, frozen=True, kw_only=True):
    """The table [plugins.owner.things.NAME]."""

    unit: str = ""
    """A systemd unit, which is started on the holder and stopped on all others."""

    check: str | tuple[str, ...] = ()
    """A program that runs on the holder every 10 s. After three failures in a row, the resource is
    started again."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        super().__post_init__()
        if self.unit and not _UNIT.fullmatch(self.unit):
            raise ValueError(f"unit is {self.unit!r}, expected a name like 'backup.timer'")
        if not (self.unit or self.gained or self.lost):
            raise ValueError("unit, gained or lost is missing")


class Plugin:
    """Takes and releases the resources of this node."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.owner]."""

        things: Mapping[str, ThingSettings]
        """The resources, by name, each a table."""

        def __post_init__(self) -> None:
            """Check the names and the number of resources."""
            for name in self.things:
                if not _NAME.fullmatch(name):
                    allowed = "up to 64 letters, digits, '_', '.' and '-'"
                    raise ValueError(f"things: the name is {name!r}, expected {allowed}")
            if not 1 <= len(self.things) <= THINGS_MAX:
                raise ValueError(
                    f"things has {len(self.things)} tables, expected 1 to {THINGS_MAX}"
                )

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._things = OwnedThings(partial(Thing, agent), settings.things)

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Start and stop the units, and run the programs."""
        for name, thing in settings.things.items():
            for verb in ("start", "stop") if thing.unit else ():
                needs.run(("systemctl", verb, thing.unit), f"{verb}s the unit of {name}")
            for command in (thing.gained, thing.lost, thing.rank, thing.check):
                needs.run(command, f"runs a program of {name}")

    @hookimpl
    def first_tags(self) -> Mapping[str, str]:
        """Be unfit for what has `requires`, until its checks have passed."""
        return self._things.first_tags()

    @hookimpl
    async def leaving(self) -> None:
        """Release everything; the others take it over afterwards."""
        await self._things.release()

    @hookimpl
    async def stop(self) -> None:
        """Release everything: the others will soon see this node as failed, and take it over."""
        await self._things.release()

    @hookimpl
    async def reload(self, settings: Settings) -> None:
        """Release the resources whose settings have changed, and take them again."""
        await self._things.reload(settings.things)

    @hookimpl
    def query(self, query: Query) -> str | None:
        """Answer `_owner` with the state of all resources that this node has."""
        if query.name != f"_{self._agent.plugin}":
            return None
        states = [f"{name}={thing.holder.state}" for name, thing in self._things.items()]
        answer = " ".join(each for each in states if not each.endswith("=released"))
        return answer if len(answer) <= ANSWER_MAX else f"{answer[:ANSWER_MAX]}..."

    @hookimpl
    def http_request(self, request: HttpRequest) -> HttpAnswer | None:
        """Answer `GET /v1/owner`, where the plugin `http` is enabled."""
        if request.path.count("/") > 2:
            return None
        if request.method not in ("GET", "HEAD"):
            return problem(405, "only GET can be used here", headers={"Allow": "GET"})
        shown = {name: thing.shown() for name, thing in self._things.items()}
        return HttpAnswer(200, "application/json", json.dumps(shown).encode() + b"\n")


class Thing:
    """Something that belongs to one member."""

    def __init__(self, agent: Agent, name: str, settings: ThingSettings) -> None:
        self.settings = settings
        self._agent = agent
        self._name = name
        self._pending: _PendingStart | None = None
        start_max = sum(settings.timeout for step in (settings.unit, settings.gained) if step)
        self.resource = OwnedResource(agent, name, settings, self._follow, start_max=start_max)
        self.owners = self.resource.owners
        self.holder = self.resource.holder(
            name, take=self._take, release=self._release, changed=self._changed
        )
        self._tell_supervision = self.resource.supervise(
            settings.check,
            take=self._take,
            failed_unit=self._failed_unit,
            has_started=lambda: self._pending is None or self._pending.counts_as_started,
        )

    async def settled(self) -> None:
        """Wait until no program is running for the resource."""
        await self.resource.settled()

    def shown(self) -> Mapping[str, str | None]:
        """Return the owner as this node sees it, and the state on this node."""
        owner = self.owners.owner(self._name)
        return {
            "owner": None if owner is None else readable(owner.name),
            "state": self.holder.state,
            "error": self.holder.error,
        }

    def _follow(self) -> None:
        self.holder.want(is_wanted=self.resource.is_wanted)

    async def _take(self) -> None:
        try:
            await self._systemctl("start")
        except HolderError:
            # A second attempt might run a backup again that has just ended.
            if await self._unit_state() != "activating":
                raise
            # `gained` and the followers start all the same: the unit may need their address.
            self._pending = self._pending or _PendingStart()
            await self._review_start(self._pending)
        else:
            self._pending = None
        await self.holder.run(self.settings.gained)

    async def _release(self) -> None:
        self._pending = None
        # In reverse order; a command that fails must not keep the unit running.
        try:
            await self.holder.run(self.settings.lost)
        finally:
            await self._systemctl("stop")

    async def _systemctl(self, verb: str) -> None:
        if unit := self.settings.unit:
            await self.holder.run(("systemctl", "--no-ask-password", verb, unit))

    async def _failed_unit(self) -> str:
        unit = self.settings.unit
        if self._pending is not None:
            await self._review_start(self._pending)
        if self._pending is not None and self._pending.keeps_failing:
            return unit
        return unit if unit and await self._unit_state() == "failed" else ""

    async def _review_start(self, pending: "_PendingStart") -> None:
        shown = await self._ask_systemd("show", "--property=ActiveState,SubState,Result,NRestarts")
        properties = dict(re.findall(r"^(\w+)=(.*)", shown, re.MULTILINE))
        if not pending.goes_on(self._agent.reactor.seconds(), properties):
            self._pending = None

    async def _unit_state(self) -> str:
        return await self._ask_systemd("is-active")

    async def _ask_systemd(self, *arguments: str) -> str:
        """Return what `systemctl` prints about the unit; empty if it cannot be run."""
        argv = ("systemctl", *arguments, self.settings.unit)
        try:
            result = await self._agent.run(argv, timeout=self.settings.timeout)
        except OSError:
            return ""
        return result.stdout.decode(errors="replace").strip()

    def _changed(self) -> None:
        self._agent.metrics.gauge(f"held.{self._name}", float(self.holder.is_held is True))
        if self.settings.unit or self.settings.check:
            self._tell_supervision()


class _PendingStart:
    """A unit that systemd was still starting when `systemctl start` failed or timed out.

    The start is either slow, or fails and is retried because of `Restart=`. A unit cannot start if
    it still fails `RESTART_GRACE` seconds after its first failure. Time alone proves nothing: a
    database may fail once for lack of its address, and then replay its log for ten minutes.
    """

    def __init__(self) -> None:
        self.counts_as_started: bool | None = True
        """True while the start is only slow, and None after a failure. False if `keeps_failing`,
        except during an attempt that has lasted since the previous look: that one may succeed."""
        self.keeps_failing = False
        """Whether the unit has failed again `RESTART_GRACE` seconds or more after it first did."""
        self._first_failed_at = math.inf
        self._restarts = 0

    def goes_on(self, now: float, properties: Mapping[str, str]) -> bool:
        """Judge the output of `systemctl show`; return False if the unit is up or has ended."""
        state = properties.get("ActiveState")
        is_pausing = "auto-restart" in properties.get("SubState", "")
        has_ended = (is_pausing or state == "inactive") and properties.get("Result") == "success"
        if has_ended or state in ("active", "reloading"):
            return False
        # The pause between two attempts lasts 0.1 s by default, so mostly only the count shows it.
        restarts = int(properties.get("NRestarts") or self._restarts)
        has_hit_start_limit = state == "failed" and not self.counts_as_started
        if is_pausing or restarts > self._restarts or has_hit_start_limit:
            self._first_failed_at = min(self._first_failed_at, now)
            self.keeps_failing = now >= self._first_failed_at + RESTART_GRACE
            self.counts_as_started = False if self.keeps_failing else None
        elif self.keeps_failing and state == "activating":
            self.counts_as_started = None
        self._restarts = restarts
        return True
