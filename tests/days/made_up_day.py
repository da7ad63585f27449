"""A small record and its reports, which the judges' own tests write by hand."""

from tests.days.hosts import Row
from tests.days.judge import judge
from tests.days.plan import Event
from tests.days.record import Record, Run, TakenStep
from tests.days.reports import Outcome, Reports

TABLE = "my_script"


class MadeUpDay:
    """Two hosts with one table. Each thing happens ten seconds after the one before."""

    def __init__(self, table=TABLE, **options):
        self.table = table
        self.record = Record(["n1", "n2"], {table: options})
        self.reports = Reports(mentions={place: [] for place in self.record.places()})
        self._now = 0

    def send(self, name="deploy", chosen=("n1",), result="succeeded"):
        number = len(self.record.events) + 1
        chosen = frozenset(chosen)
        self.record.events.append(Event(number, name, "n1", chosen=chosen, owed=chosen))
        self.record.sent_at[number] = self._tick()
        self.reports.outcomes[number] = Outcome(result, [])

    def run(self, number, act="ok", host="n1", seconds=1):
        began = self._tick()
        self.record.runs.append(Run(host, self.table, "1", number, act, began, began + seconds))

    def step(self, what, number=0):
        began = self._tick()
        table = self.table if number else ""
        self.record.steps.append(TakenStep(what, "n1", began, began + 1, table, number))

    def lists(self, number, state):
        name = self.record.event(number).name
        self.reports.rows.append(Row("n1", self.table, number, state, name=name))

    def status_names_table(self, section):
        self.reports.mentions["n1", self.table].append(section)

    def broken(self):
        return {verdict.rule for verdict in judge(self.record, self.reports) if not verdict.holds}

    def _tick(self):
        self._now += 10
        return self._now
