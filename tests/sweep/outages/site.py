"""Simulated hosts that really break."""

from collections import Counter
from contextlib import ExitStack
from math import inf
from random import Random

from twisted.internet.defer import Deferred

from serfd.agent.joining import ClusterJoin
from serfd.config.load import load
from serfd.features.failover.resources.supervision import FAILURES
from serfd.features.services.feature import ServicesFeature
from serfd.sim.cluster import Cluster
from serfd.sim.process import STARTS, End
from serfd.system.http.client import HttpPost, HttpReply
from serfd.system.subprocesses.pid_file import boot_id
from serfd.system.subprocesses.process import ProcessResult
from serfd.testing.virtual_daemon import VirtualDaemon
from serfd.testing.virtual_machine import EPOCH, VirtualMachine, VirtualThreads
from tests.plugins.containers.mock_engine import MockEngine
from tests.sweep import links
from tests.sweep.outages.deploys import Deploys
from tests.sweep.outages.plan import CHAT, FEED, POOL
from tests.sweep.outages.receivers import Alertmanager, Chat, Feed
from tests.sweep.stand_ins import QuietDriver, TickingReactor

CONTAINER = "web-1"
REPLACEMENT_TIME = 150.0
PROGRAM_TIME = 0.05
"""Seconds that each program runs."""
SHUTDOWN_TIME = 3.0
"""Seconds from the beginning of a reboot to the stop of the daemon."""


class Host:
    """What is really the case on one host, whatever its daemon believes."""

    def __init__(self, site, name, folder):
        self.name, self.folder = name, folder
        folder.mkdir()
        self.daemon = None
        self.power = "on"
        """`on`, `crashed`, or `rebooting` from the beginning of an orderly shutdown."""
        self.is_stopping = self.is_written_off = self.holds = False
        self.rebooted_at = -inf
        """When it last came back from an orderly reboot."""
        self.faults = Counter()
        """How many steps currently break each program, `receiver` or `network`."""
        self.queue_checks = None
        """The results of the checks of `queue` since it was started here; None while it is not."""
        self.queue_failed_under = None
        """The daemon under which `queue` has failed here, if it has worked on no host since."""
        self.has_backup_failed, self.backup_at = False, 0.0
        """Whether the job's last run has failed, and when it has ended."""
        self.engine, self.container = None, "absent"
        """The container is `running`, `crashed`, `looping`, `stopped` or `absent`."""
        if name in site.plan.engines:
            self.engine = MockEngine(is_docker=site.plan.engines[name] == "docker")
            self.engine.wall_clock = site.wall_clock
            self.create_container()

    @property
    def is_attended(self):
        """Whether its daemon runs, and is neither paused nor stopping."""
        return bool(self.daemon) and not self.is_stopping and not self.is_paused

    @property
    def is_in_touch(self):
        """Whether it is attended, and no partition has cut it off."""
        return self.is_attended and not self.faults["network"]

    @property
    def is_paused(self):
        return bool(self.daemon) and self.daemon.reactor.is_held

    def create_container(self):
        self.engine.run(CONTAINER, {"serfd.service": "web"})
        self.container = "running"

    def run(self, site, program):
        def end():
            if self.power == "crashed":
                return
            if program in ("gained", "lost"):
                self.holds = program == "gained" and works
                site.record.note(
                    self.name, "runs", f"`{program}`{'' if works else ', which fails'}"
                )
            if program.endswith("queue") and self.daemon is daemon:
                self._note_queue(site, program, works=works)
            if program == "backup" and self.daemon is daemon:
                self.has_backup_failed, self.backup_at = not works, site.now
            if program == "deploy":
                site.record.note(self.name, "runs", f"`deploy`{'' if works else ', which fails'}")
                site.deploys.ran(self.name, works=works)
            warns = program == "disk" and self.faults["reserve"]
            status = (1 if warns else 0) if works else 2
            output = b"DISK WARNING - little space is left\n" if status == 1 else b""
            result = ProcessResult(status, output, b"", timed_out=False, seconds=PROGRAM_TIME)
            daemon.reactor.callLater(0, lambda: ended.called or ended.callback(result))

        ended, works, daemon = Deferred(), not self.faults[program], self.daemon
        site.after(PROGRAM_TIME, end)
        return ended

    def _note_queue(self, site, program, *, works):
        if program == "stop-queue":
            self.queue_checks = None
        elif program == "start-queue" and self.queue_checks is None:
            site.record.note(self.name, "starts", "the queue")
            self.queue_checks = []
        elif program == "queue" and self.queue_checks is not None:
            self.queue_checks.append(works)
            if self.queue_checks[-FAILURES:] == [False] * FAILURES:
                self.queue_failed_under = self.daemon
            for host in site.hosts.values() if works else ():
                host.queue_failed_under = None

    def lose_power(self):
        self.holds, self.queue_checks = False, None
        if self.container == "running" and self.engine.containers[CONTAINER]["state"] == "running":
            self.engine.end(CONTAINER, 255)

    def boot(self):
        """Start the container, and make the stored files those of an earlier boot."""
        for file in filter(lambda path: path.is_file(), self.folder.rglob("*")):
            file.write_bytes(file.read_bytes().replace(boot_id().encode(), b"an earlier boot"))
        if self.engine is not None and self.engine.is_docker:
            self.engine.past.clear()
        if self.container == "running":
            self.engine.start(CONTAINER)
        self.power = "on"
        self.note_return()

    def note_return(self):
        """A host that was forced out is a member again only when the others can hear of it."""
        if self.power == "on" and not self.faults["network"]:
            self.is_written_off = False


class Site(Cluster):
    """The steps of a plan are its methods. A step does nothing if its victim is out already."""

    def __init__(self, plan, folder):
        super().__init__(0, plan.seed, snapshots=plan.snapshots, replay=f"seed {plan.seed}")
        self.plan, self.log = plan, []
        links.lay_out(self, plan.regions)
        self.hosts = {name: self.new_host(name, folder / name) for name in plan.names}
        self.alertmanager, self.chat = Alertmanager(self), Chat(self)
        self.feed = Feed(self)
        self.posts = Counter()
        """How many posts each receiver has accepted."""
        self.link = "whole"
        """Between two parts of the site: `whole`, `flapping` or `broken`."""
        self.side = set()
        """While that link is not whole, the hosts on one of its sides."""
        self.slowed_at = -inf
        """When a link last became slow."""
        self.deploys = Deploys(self)
        self.daemons = []
        """Those that ended too: collecting one would run the `finally` of its coroutines."""
        self._edits = 0

    def new_host(self, name, folder):
        return Host(self, name, folder)

    def new_machine(self, process):
        return SiteMachine(self, process)

    def wall_clock(self):
        return EPOCH + self.now

    def start(self, key, **where):
        host = self.hosts[key]
        self.config = config = self._config(host)
        process = super().start(key, **where)
        process.node.clock_read(self.now, self.wall_clock())
        rng = Random(f"{self.seed} {process.number} joining")
        host.daemon = daemon = VirtualDaemon(
            self.new_machine(process),
            config,
            lambda agent: ClusterJoin(agent, config, agent.reactor, rng=rng),
        )
        host.is_stopping = False
        self.daemons.append(daemon)

        async def begin():
            await daemon.start()
            await daemon.keep_joining()

        self.spawn(begin())
        return process

    def resolve(self, asker, host):
        """Return the hosts behind a name."""
        return [host]

    def spawn(self, steps):
        running = Deferred.fromCoroutine(steps)
        running.addErrback(lambda failure: self.after(0, failure.raiseException))

    # Outages.

    def crash(self, seconds, key, is_written_off=False):
        """The host loses its power. An operator may give it up half-way, with `force-leave`."""
        if (host := self.hosts[key]).is_attended and host.power == "on":
            self._switch_off(host, End.CRASHED)
            host.power = "crashed"
            self.after(seconds, self._switch_on, host)
            if is_written_off and seconds > 120:
                self.after(seconds / 2, self._write_off, host)

    def cut_power(self, seconds):
        for key in self.hosts:
            self.crash(seconds + self._rng.uniform(0, 5), key)

    def reboot(self, seconds, key, leaves):
        """Do what serfd-drain.service and systemd do; the host is back after `seconds`."""

        async def shut_down():
            await ServicesFeature.of(host.daemon.agent).registry.set_maintenance(
                "", enable=True, until_restart=True
            )
            self.after(SHUTDOWN_TIME, lambda: self.spawn(stop()))

        async def stop():
            if host.container == "running":
                host.engine.stop(CONTAINER)
            if leaves:
                await host.daemon.leave()
            await host.daemon.stop()
            self.after(0, self._switch_off, host, End.LEFT if leaves else End.STOPPED)
            self.after(seconds, self._switch_on, host)

        if (host := self.hosts[key]).is_attended and host.power == "on":
            self.record.note(key, "reboots")
            host.power, host.is_stopping = "rebooting", True
            self.spawn(shut_down())

    def cut_off(self, seconds, *keys):
        """These hosts reach only each other, and not Alertmanager: their rack loses its uplink."""
        cut = ExitStack()
        cut.enter_context(self.partition(keys))
        self.after(seconds, cut.close)
        for key in keys:
            self._break(seconds, self.hosts[key], "network")

    def split(self, seconds, flaps, is_one_way, *keys):
        """The link between these hosts and the others breaks, after it has flapped `flaps` times.

        Both sides still reach the receivers.
        """

        def break_link(flaps):
            self.record.note(keys[0], "loses the link to", " ".join(others))
            cut.enter_context(self.cut(keys, others) if is_one_way else self.partition(keys))
            self.link = "flapping" if flaps else "broken"
            if flaps:
                self.after(broken := self._rng.uniform(15, 35), cut.close)
                self.after(broken + self._rng.uniform(2, 25), break_link, flaps - 1)

        def mend():
            self.record.note(keys[0], "has the link again")
            cut.close()
            self.link, self.side = "whole", set()

        cut, others = ExitStack(), [key for key in self.hosts if key not in keys]
        self.side = set(keys)
        break_link(flaps)
        self.after(seconds, mend)

    def deploy(self, seconds, *victims):
        """An operator deploys `app`. For some seconds, the program fails on the victims."""
        for key in victims:
            self._break(seconds, self.hosts[key], "deploy")
        self.deploys.request()

    def fail_check(self, seconds, key, program):
        self._break(seconds, self.hosts[key], program)

    def fill_disk(self, seconds, key):
        """The check `disk` warns for the first half of the time, and then fails."""
        self._break(seconds, self.hosts[key], "reserve")
        self.after(seconds / 2, self.fail_check, seconds / 2, key, "disk")

    def fail_database(self, seconds):
        """All instances of `app` need it. Each host notices that at its own next check."""
        for key in self.plan.apps:
            self.fail_check(seconds, key, "app")

    def fail_pool(self, seconds):
        """Five instances of `pool` fail, and then a sixth, which stays down for longer."""
        for id_ in POOL[:5]:
            self.fail_check(seconds / 3, self.plan.pool, id_)
        self.after(25.0, self.fail_check, seconds - 25.0, self.plan.pool, POOL[5])

    def fail_job(self, seconds):
        self._break(seconds, self.hosts[self.plan.worker], "backup")

    def fail_queue(self, seconds, *keys):
        """On these hosts the resource `queue` starts, but fails its check."""
        for key in keys:
            self.fail_check(seconds, key, "queue")

    def fail_starts(self, seconds):
        """An operator gives the resource a `gained` that fails on every host for a while."""

        async def reload(host):
            change = await host.daemon.prepare_reload(self._config(host))
            await change()

        self._edits += 1
        for host in self.hosts.values():
            self._break(seconds, host, "gained")
            if host.is_attended:
                self.spawn(reload(host))

    def crash_container(self, seconds, key, remedy):
        if host := self._take_container(key, "crashed"):
            host.engine.end(CONTAINER, 1)
            self._when_on(seconds, host, self._mend_container, host, remedy)

    def loop_container(self, seconds, key):
        """The container exits a second after each start, and its engine starts it again."""

        def turn(is_starting):
            if host.power != "on":
                self.after(1.0, turn, is_starting)
            elif not is_starting:
                state = "restarting" if host.engine.is_docker else "stopped"
                host.engine.end(CONTAINER, 1, state=state)
                self.after(4.0 if host.engine.is_docker else 0.2, turn, True)
            elif self.now < until:
                host.engine.start(CONTAINER, by_policy=True)
                self.after(1.0, turn, False)
            else:
                self._mend_container(host, "start")

        until = self.now + seconds
        if host := self._take_container(key, "looping"):
            turn(is_starting=False)

    def remove_containers(self, seconds, *keys):
        """Somebody takes them down by mistake. Only `expected_instances` makes that an outage."""
        for key in keys:
            if self.hosts[key].is_attended and (host := self._take_container(key, "absent")):
                host.engine.stop(CONTAINER)
                host.engine.remove(CONTAINER)
                self._when_on(seconds, host, self._replace_container, host)

    # What is no outage, unless the service is expected.

    def stop_container(self, seconds, key):
        """An operator stops it. Only a daemon that runs can know that for certain."""
        if self.hosts[key].is_attended and (host := self._take_container(key, "stopped")):
            host.engine.stop(CONTAINER)
            self._when_on(seconds, host, self._mend_container, host, "start")

    def restart_daemon(self, seconds, key):
        async def stop():
            await host.daemon.stop()
            self.after(0, self._end_daemon, host, End.STOPPED)
            self.after(seconds, self._start_daemon, host)

        if (host := self.hosts[key]).is_attended:
            self.record.note(key, "restarts its daemon")
            host.is_stopping = True
            self.spawn(stop())

    def pause(self, seconds, key):
        if (host := self.hosts[key]).is_attended:
            super().pause(key, seconds)
            host.daemon.reactor.hold()
            self.after(seconds, host.daemon.reactor.release)

    def slow_link(self, seconds, key, rise):
        self.slowed_at = self.now
        links.slow_link(self, seconds, key, rise, self.plan.regions)

    def block_receiver(self, seconds, key):
        self._break(seconds, self.hosts[key], "receiver")

    def stop_feed(self, seconds):
        def resume():
            self.record.note(FEED, "is up")
            self.feed.stops -= 1

        self.record.note(FEED, "is down")
        self.feed.stops += 1
        self.after(seconds, resume)

    # Steps.

    def _config(self, host):
        return load([], flags=self.plan.settings(host.name, host.folder, self._edits))

    def _break(self, seconds, host, what):
        def mend():
            self.record.note(host.name, "no longer has a broken", what)
            host.faults[what] -= 1
            host.note_return()

        self.record.note(host.name, "has a broken", what)
        host.faults[what] += 1
        self.after(seconds, mend)

    def _take_container(self, key, state):
        host = self.hosts[key]
        if host.power != "on" or host.container != "running":
            return None
        self.record.note(key, "has a container that is", state)
        host.container = state
        return host

    def _mend_container(self, host, remedy):
        self.record.note(host.name, f"{remedy}s its container")
        getattr(host.engine, remedy)(CONTAINER)
        host.container = "running" if remedy == "start" else "absent"
        if remedy == "remove" and self.plan.expecting:  # or the service would stay down
            self._when_on(REPLACEMENT_TIME, host, self._replace_container, host)

    def _replace_container(self, host):
        self.record.note(host.name, "gets a new container")
        host.create_container()

    def _when_on(self, seconds, host, step, *arguments):
        def attempt():
            step(*arguments) if host.power == "on" else self.after(1.0, attempt)

        self.after(seconds, attempt)

    def _write_off(self, host):
        askers = [one for one in self.hosts.values() if one.is_in_touch]
        if host.power == "crashed" and askers[1:]:
            self.record.note(askers[0].name, "forces out", host.name)
            host.is_written_off = True
            askers[0].daemon.agent.force_leave(host.name)

    def _switch_off(self, host, end):
        self._end_daemon(host, end)
        host.lose_power()

    def _switch_on(self, host):
        if host.power == "rebooting":
            host.rebooted_at = self.now
        host.boot()
        self._start_daemon(host)

    def _start_daemon(self, host):
        self.record.note(host.name, STARTS)
        self.start(host.name, address_of=self.processes[host.name])

    def _end_daemon(self, host, end):
        """End a process. None of its code runs any more, not even to clean up."""
        process = self.processes[host.name]
        if end is End.STOPPED:
            process.node.stopping(self.now)
            self.interpreter.settle(process)
        self.interpreter.stop(process, end)
        host.daemon.reactor.hold()
        host.daemon.end()
        host.daemon = None
        if host.engine is not None:
            host.engine.connections.clear()


class SiteMachine(VirtualMachine):
    """Its programs, its container engine and its receivers are those of a site."""

    def __init__(self, site, process):
        super().__init__(site, process)
        self._host = host = site.hosts[process.key]
        self.reactor = TickingReactor(site, process.key)
        self.driver = QuietDriver(site, process)
        self.threads = _NoThreads(self, site, host)
        self.log_suffix = f".{process.key}"
        if host.engine is not None:
            host.engine.attach(self.reactor)

    def run_program(self, argv, **_):
        return self._host.run(self.cluster, argv[0])

    def running_for(self, pid_file):
        return None


class _NoThreads(VirtualThreads):
    """Calls functions directly, which saves time, and passes posts to the site's receivers."""

    def __init__(self, machine, site, host):
        super().__init__(machine)
        self._site, self._host = site, host

    def work(self, call):
        function = call.func
        if not isinstance(getattr(function, "__self__", None), HttpPost):
            return call()
        if self._host.faults["receiver"] or self._host.faults["network"]:
            return HttpReply("ConnectionRefusedError(111, 'Connection refused')")
        if function.__name__ == "reach":
            return None
        site, address = self._site, function.__self__._connection.host
        if address == FEED and site.feed.stops:
            return HttpReply("status 503", 503)
        receiver = {CHAT: site.chat, FEED: site.feed}.get(address, site.alertmanager)
        receiver.post(self._host.name, call.args[0])
        site.posts[address] += 1
        return HttpReply("status 200", 200)
