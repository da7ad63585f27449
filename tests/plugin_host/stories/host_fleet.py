"""`HostFleet`: daemons with default settings, on hosts that reboot, lose power and fill up."""

from collections import Counter
from math import inf

from serfd.config.load import load
from tests.plugin_host.stories.disk import Disk, Syncs
from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.hooks import PLUGIN
from tests.plugin_host.stories.machine import StoryMachine
from tests.plugin_host.stories.record import FullDisk


class HostFleet(Fleet):
    """Each member's state directory is on a `Disk`."""

    def __init__(self, setup, seed):
        self._syncs = Syncs()
        self._disks, self._boots = {}, Counter()
        self._shutting_down = set()
        super().__init__(setup, seed)
        self.push(self._syncs)

    def reboot(self, member, *, down_for):
        self._shutting_down.add(member)
        self.stop(member, down_for=down_for)

    def cut_power(self, member, rng, *, down_for):
        self._lives[member].has_lost_power = True
        self.record.note(member, "LOSES POWER")
        self.kill(member, down_for=down_for)
        self._disks[member].cut_power(rng)
        self._boots[member] += 1

    def fill_disk(self, member, seconds):
        disk = self._disks[member]
        if not disk.is_full:
            self.record.note(member, f"HAS A FULL DISK for {seconds} s")
            self.record.full_disks.append(FullDisk(member, self.sim.now, self.sim.now + seconds))
            disk.is_full = True
            self.sim.after(seconds, setattr, disk, "is_full", False)

    def take_stock(self):
        """Record what each member lists as failed, and which events the members still keep."""
        events = self.record.events
        for member in self.up:
            rows = (row for row in self.deliveries(member) if row["state"] == "failed")
            self._lives[member].listed = {events[int(row["payload"])] for row in rows}
            for _, seen in self.sim.processes[member].node.layer.event_receiver.seen:
                self.record.kept.update(events[int(payload)] for _, payload in seen)

    def _config(self, member, version=0):
        setup = self.setup
        table = {"hook_timeout": f"{setup.hook_timeout + version / 100}s"}
        flags = {
            "enable_compression": False,
            "disable_coordinates": True,
            "own_process": setup.own_process,
            "state_dir": str(self._folder / member),
            "plugin_dirs": [str(self._folder / "plugins")],
            "plugins": {PLUGIN: table},
        }
        return load([], flags=flags)

    def _run_daemon(self, member):
        if member not in self._disks:
            self._disks[member] = Disk(self._folder / member, self._syncs)
        with self._disks[member].in_use():
            super()._run_daemon(member)

    def _machine(self, process):
        disk = self._disks[process.key]
        machine = StoryMachine(
            self.sim, process, slow_share=self.setup.slow_share, disk_in_use=disk.in_use
        )
        machine.boot_id = self._lives[process.key].boot = f"boot {self._boots[process.key]}"
        return machine

    def _end(self, member, down_for=None):
        life, disk = self._lives[member], self._disks[member]
        if life.is_killed or life.stopping_at == inf:
            with disk.frozen():
                super()._end(member, down_for)
        else:
            super()._end(member, down_for)
        if member in self._shutting_down:
            self._shutting_down.remove(member)
            self.record.note(member, "REBOOTS")
            self._boots[member] += 1
            if not life.has_lost_power:
                disk.unmount()
