"""`Hooks`: the plugin of the stories, which records its calls and misbehaves on demand."""

from math import inf

from serfd.events import Status
from serfd.hooks import RetryLater, hookimpl
from tests.plugin_host.stories.record import Call, End

PLUGIN = "deploys"
_LIVING = (Status.ALIVE, Status.LEAVING)


class Hooks:
    def __init__(self, record):
        self._record = record
        self._troubles = {}
        self.poisoned = set()
        """The events for which every call fails."""
        self.flaky = set()
        """The events for which the first call fails."""

    def afflict(self, member, trouble, seconds):
        """`trouble` is `fails`, `hangs`, `crawls`, `postpones` or `cannot start`."""
        self._troubles[member] = trouble, self._record.now() + seconds

    def cure(self):
        self._troubles.clear()

    def plugin(self):
        hooks = self

        class Deploys:
            @hookimpl
            def start(self, agent):
                hooks._start(agent)

            @hookimpl
            async def user_event(self, agent, event):
                await hooks._handle(agent, event)

        return Deploys

    def _trouble_of(self, member):
        trouble, until = self._troubles.get(member, ("", inf))
        return trouble if self._record.now() < until else ""

    def _start(self, agent):
        now, works = self._record.now(), self._trouble_of(agent.name) != "cannot start"
        self._record.life_of(agent.name, now).starts.append((now, works))
        if not works:
            self._record.note(agent.name, "cannot start its plugin")
            raise OSError("no token")

    async def _handle(self, agent, user_event):
        record = self._record
        if (life := record.life_of(agent.name, record.now())) is None:
            return  # the daemon is being torn down
        event = record.events[int(user_event.payload)]
        sees = {it.name for it in agent.members() if it.status in _LIVING}
        if record.setup.once:  # a member may have joined on the call's way to the hook
            sees &= life.saw_at_claim
        call = Call(event, life, record.now(), sees)
        for calls in (record.calls, life.calls, event.calls):
            calls.append(call)
        record.note(life, "calls", event, "and sees", *sorted(sees))
        seconds, end = self._fate_of(call)
        try:
            await agent.sleep(seconds)
        except BaseException:
            is_late = record.now() >= call.began + agent.hook_timeout - 0.001
            self._end(call, End.TIMED_OUT if is_late else End.INTERRUPTED)
            raise
        self._end(call, end)
        if end is End.FAILED:
            raise OSError("the deploy has failed")
        if end is End.POSTPONED:
            raise RetryLater(5)

    def _fate_of(self, call):
        """Return how many seconds a call takes, and how it ends unless it is cancelled."""
        setup, event = self._record.setup, call.event
        match self._trouble_of(call.life.member):
            case "fails":
                return 0.05, End.FAILED
            case "hangs":
                return 2 * setup.hook_timeout, End.FAILED
            case "postpones":
                return 0.01, End.POSTPONED
            case "crawls":
                return 0.9 * setup.hook_timeout, End.WORKED
        fails = event in self.poisoned or (event in self.flaky and event.calls == [call])
        return setup.hook_time, End.FAILED if fails else End.WORKED

    def _end(self, call, end):
        if call.ended == inf:  # unless its daemon has ended
            call.ended, call.end = self._record.now(), end
            self._record.note(call.life, f"#{call.event.number}", end.value)
