"""Members with roles, events for some of them, and the judge of who may call."""

from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.record import EVERYBODY, Choice

INVARIANT = "Only a chosen member calls"
ROLES = ("web", "webdb", "db")


class RoleFleet(Fleet):
    """Its members have the tag `role`, also after a restart."""

    def retag(self, member, role):
        self.record.note(member, "GETS THE ROLE", role)
        self.record.roles.setdefault(member, []).append((self.sim.now, role))
        self.sim.update_tags(member, {"role": role})

    def draw_choice(self, rng):
        members = self.up + self.down
        nodes = tuple(sorted(rng.sample(members, rng.randint(1, 2))))
        roles = rng.choice([("web",), ("web",), ("db",), ("web", "db")])
        choices = [EVERYBODY, Choice(nodes=nodes), Choice(roles=roles), Choice(nodes, roles)]
        return rng.choices(choices, [2, 2, 5, 1])[0]

    def _run_daemon(self, member):
        history = self.record.roles.get(member)
        self.retag(member, history[-1][1] if history else self.rng.choice(["web", *ROLES]))
        super()._run_daemon(member)


def unchosen_calls(record):
    """The caller has suited the choice at some moment between the send and the call."""
    for call in record.calls:
        if not any(
            record.chosen_during(call.event, call.life.member, call.event.sent_at, call.began)
        ):
            yield f"{call} is by a member that was not chosen"
