"""`Deploys`: two members on virtual time, whose scripts follow plans."""

from twisted.internet.defer import Deferred

from serfd.features.status.feature import StatusFeature
from tests.plugin_host.stories.programs import Plan
from tests.plugin_host.stories.record import Setup
from tests.plugin_host.stories.script_fleet import ScriptFleet

HANGS = Plan(seconds=5000)
FAILS = Plan(works=False)


class Deploys(ScriptFleet):
    """n1 sends the deploys. Each script on n2 takes the next of `plans`, if any is left."""

    def __init__(self, *plans, waits=True, has_folder=False, **setup):
        self.plans, self._has_folder = list(plans), has_folder
        setup = {"once": False, "durable": True, "hook_timeout": 600, **setup}
        super().__init__(Setup(2, **setup), 1, self._next_plan, waits=waits)

    def deploy(self, *, seconds=2):
        wait = self.send_and_wait("n1", "deploy", coalesces=False, timeout=120)
        self.run(seconds)
        return wait

    def restart(self, how):
        getattr(self, how)("n2", down_for=1)
        self.run(40 if how == "stop" else 3)

    def states(self):
        rows = (row for row in self.look("n2").rows if row["event"] != "member-join")
        return [(row["payload"], row["state"]) for row in rows if "note" not in row]

    def row(self, payload):
        (row,) = (row for row in self.look("n2").rows if row["payload"] == payload)
        return row

    def rows_of_all(self):
        listing = self.answer(StatusFeature.of(self.agent("n1")).delivery_survey.read(""))
        return [row for row in listing["Deliveries"] if row["member"] == "n2"]

    def answer(self, steps):
        results = []
        Deferred.fromCoroutine(steps).addBoth(results.append)
        self.run(1)
        return results[0]

    @property
    def notes(self):
        return self.look("n2").notes

    @property
    def warned(self):
        """The subjects of n2's problems with the table, without the table's name."""
        problems = (it for it in self.agent("n2").problems() if it.kind == "plugin")
        return [problem.subject.partition(" ")[2] for problem in problems]

    @property
    def last(self):
        return [program for program in self.programs if program.life.member == "n2"][-1]

    def _handlers(self, member):
        if self._has_folder:
            return super()._handlers(member)
        return {"handlers": [f"user:deploy={script}" for script in self.scripts_of(member)]}

    def _next_plan(self, member, *_):
        return self.plans.pop(0) if member == "n2" and self.plans else Plan()
