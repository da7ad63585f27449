"""The example site with its operator, its database and its registry."""

import json
from collections import defaultdict
from datetime import UTC, datetime

from serfd.base.errors import CommandError
from serfd.ctl.job_secret import sealed
from serfd.features.services.drain.feature import DrainFeature
from serfd.features.services.drain.order_messages import MaintenanceOrder
from serfd.features.services.feature import ServicesFeature
from tests.sweep.outages.site import Site
from tests.sweep.shop.hosts import ShopHost, ShopMachine
from tests.sweep.shop.plan import FOR_GOOD, SECRET

STARTING = "worker"
"""The service that `add_instance` starts. It is really down."""


class Shop(Site):
    """It has the faults of `Site`, and those of what all hosts depend on."""

    def __init__(self, plan, folder):
        self.versions = []
        """What each version does; a version is its index."""
        self.images = defaultdict(set)
        """For each host, the versions that it has pulled."""
        self.taken_out = set()
        """The hosts on which the operator has drained the service, and has not returned it."""
        self.operated_at = 0.0
        """When the operator has last done something."""
        self.orders = []
        """Each remote drain or return, and why it has failed; empty if it has succeeded."""
        super().__init__(plan, folder)

    def new_host(self, name, folder):
        return ShopHost(self, name, folder)

    def new_machine(self, process):
        return ShopMachine(self, process)

    def serves(self, balancer):
        """Whether a request to this host's HAProxy reaches an application that answers."""
        servers = [self.hosts[key] for key in balancer.balancer.servers]
        return any(it.is_up and it.answers and not it.faults["network"] for it in servers)

    # Faults.

    def fail_database(self, seconds):
        """Every instance and the deploy's test need it."""
        for host in self.hosts.values():
            self._break(seconds, host, "database")

    def fail_registry(self, seconds):
        for host in self.hosts.values():
            self._break(seconds, host, "registry")

    def drop_reloads(self, seconds, key):
        self._break(seconds, self.hosts[key], "reload")

    # The operator.

    def deploy(self, _, effect):
        if askers := [it.name for it in self.hosts.values() if it.is_in_touch]:
            version, self.operated_at = len(self.versions), self.now
            self.versions.append(effect)
            self.record.note(askers[0], f"deploys version {version}, which", effect)
            # The runner checks a request's time against the real clock.
            request = {
                "job": "deploy",
                "args": {"version": str(version)},
                "id": f"{version:016x}",
                "time": int(datetime.now(UTC).timestamp()),
            }
            self.user_event(askers[0], "run", sealed(json.dumps(request).encode(), SECRET))

    def drain(self, seconds, key):
        """Type `serfctl maint -enable -force -service web`, and later `-disable`."""
        host = self.hosts[key]

        def give_back():
            if host.is_attended:
                self.taken_out.remove(key)
                self._maint(host, "undrain", healthy_for=None)
            else:
                self.after(1.0, give_back)

        if host.is_attended and self._maint(
            host, "drain", reason="by hand", keep=0, force=True, until_restart=False
        ):
            self.taken_out.add(key)
            if seconds < FOR_GOOD:
                self.after(seconds, give_back)

    def order_drain(self, seconds, key, by):
        """On `by`, type `serfctl maint -enable -wait -node KEY -service web`; later `-disable`."""

        async def command(*, enable):
            what = f"{'drains' if enable else 'returns'} the service on {key}"
            self.record.note(by, what)
            self.operated_at = self.now
            self.orders.append(outcome := [f"{by} {what}", "it never ends"])
            order = MaintenanceOrder(
                enable=enable, wait=True, instance="web", keep=1, timeout=30.0, delay=0.5
            )
            try:
                draining = DrainFeature.of(self.hosts[by].daemon.agent)
                state = await draining.change_maintenance(key, order, None)
                outcome[1] = ", ".join(f"{it} cannot confirm" for it in state.unconfirmed)
            except CommandError as error:
                outcome[1] = str(error)
            self.record.note(by, "has ended the command", outcome[1])
            if enable:
                self.after(seconds, lambda: self.spawn(command(enable=False)))

        self.spawn(command(enable=True))

    def add_instance(self, _, key):
        """Another service starts beside `web`, and its check does not pass yet."""
        self.record.note(key, "registers another instance")
        table = {"port": 81, "check": {"ttl": "1h"}}
        ServicesFeature.of(self.hosts[key].daemon.agent).registry.register(STARTING, table)

    def _maint(self, host, method, **options):
        """Return whether the daemon has accepted the command."""

        def note(why):
            self.record.note(host.name, f"cannot {method}:", str(why))

        self.record.note(host.name, f"{method}s the service")
        self.operated_at = self.now
        command = getattr(DrainFeature.of(host.daemon.agent).drains, method)
        try:
            waiting = command("web", timeout=30.0, delay=0.5, progress=None, **options)
        except (LookupError, CommandError) as error:
            note(error)
            return False
        waiting.addErrback(lambda failure: note(failure.value))
        return True
