"""Three daemons on loopback: one fails, one leaves. Run by `make demo`; ends by itself.

With `--live` (`make demo LIVE=1`) two stay, and the third comes and goes until Ctrl-C, to be
watched in a browser. A member that was left alone would distrust its view, and list no services.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from scripts.agent_process import SERFCTL, AgentProcess, command_of, free_port

LIMIT = 30.0
"""Seconds anything may take; it takes that long only if something is wrong."""
PACE = 8.0
"""Seconds between two changes that are to be watched."""
HOST = "127.0.0.1"
WEB_PORTS = {"agent-one": 8081, "agent-two": 8082, "agent-three": 8083}
"""The port that each member announces for the service `web`. Nothing listens there."""


class Daemon(AgentProcess):
    """A serfd with quick timings, and an instance of the service `web`."""

    def __init__(self, name: str, folder: Path, *options: str) -> None:
        service = folder / f"{name}.toml"
        service.write_text(f"[services.web]\nport = {WEB_PORTS[name]}\n")
        options = ("--profile", "local", "--config", str(service), *options)
        super().__init__("serfd", name, command_of("serfd"), options, folder=folder, env={})

    def ctl(self, command: str, *arguments: str) -> str:
        """What serfctl prints about this daemon."""
        return subprocess.run(
            [SERFCTL, command, f"-rpc-addr={self.rpc_addr}", *arguments],
            check=True, stdout=subprocess.PIPE, text=True, timeout=LIMIT,
        ).stdout  # fmt: skip

    def end(self) -> None:
        """End it if it still runs."""
        if self.is_running:
            self.process.terminate()
            try:
                self.process.wait(LIMIT)
            except subprocess.TimeoutExpired:
                self.kill()


def wait(what: str, condition: Callable[[], bool], daemon: Daemon) -> None:
    """Wait until the condition holds; gives up, with the daemon's log, after LIMIT."""
    print(f"waiting until {what} ... ", end="", flush=True)
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > LIMIT:
            sys.exit(f"not within {LIMIT:g} s. The log of {daemon.name}:\n{daemon.log()}")
        time.sleep(0.1)
    print(f"{time.monotonic() - start:.1f} s")


def show(daemon: Daemon) -> None:
    """Print the members as a daemon sees them."""
    print(f"\n$ serfctl members -rpc-addr {daemon.rpc_addr}\n{daemon.ctl('members')}")


def serving(folder: Path) -> str:
    """Write a configuration with a dashboard and DNS, print where they are, and return its path."""
    http, dns = free_port(), free_port()
    path = folder / "serving.toml"
    path.write_text(
        f'[plugins.http]\nlisten = ["{HOST}:{http}"]\n[plugins.dns]\nlisten = "{HOST}:{dns}"\n'
    )
    print(f"Watch the members in a browser: http://{HOST}:{http}/")
    print(f"Ask for a member by DNS: dig @{HOST} -p {dns} +short agent-two.node.serf.internal")
    print(f"Ask for their service: dig @{HOST} -p {dns} +short web.service.serf.internal SRV\n")
    return str(path)


def main() -> None:
    """Run the demo."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--live", action="store_true", help="continue until Ctrl-C")
    is_live = parser.parse_args().live
    # So that the daemons are ended as well.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    with ExitStack() as at_end:
        folder = Path(at_end.enter_context(tempfile.TemporaryDirectory(prefix="serfd-demo-")))

        def start(name: str, *options: str) -> Daemon:
            daemon = Daemon(name, folder, *options)
            at_end.callback(daemon.end)
            try:
                daemon.start(HOST)
            except AssertionError as error:
                sys.exit(str(error))
            print(f"{name} is process {daemon.pid}, ", end="")
            print(f"gossip on {daemon.bind}, RPC on {daemon.rpc_addr}")
            return daemon

        one = start("agent-one", "--config", serving(folder))
        two, three = start("agent-two"), start("agent-three")
        for other in (two, three):
            print(f"\n$ serfctl join -rpc-addr {other.rpc_addr} {one.bind}")
            print(other.ctl("join", one.bind), end="")

        def sees(**others: str) -> Callable[[], bool]:
            wanted = {"agent-one": "alive"} | {f"agent-{k}": v for k, v in others.items()}
            return lambda: one.statuses() == wanted

        print()
        wait("agent-one sees three alive", sees(two="alive", three="alive"), one)
        show(one)

        print(f"kill -9 for agent-three (process {three.process.pid}): it says nothing.")
        three.process.kill()
        wait("agent-one sees it as failed", sees(two="alive", three="failed"), one)
        show(one)

        while is_live:
            print("agent-three comes back. Ctrl-C ends the demo.")
            three = start("agent-three")
            three.ctl("join", one.bind)
            time.sleep(PACE)
            print("kill -9 for agent-three.")
            three.process.kill()
            three.process.wait()
            time.sleep(PACE)

        print(f"Ctrl-C for agent-two (SIGINT to process {two.process.pid}): it leaves.")
        two.process.send_signal(signal.SIGINT)
        wait("agent-two has ended", lambda: two.process.poll() is not None, two)
        wait("agent-one sees it as left", sees(two="left", three="failed"), one)
        show(one)
    print("The daemons are stopped. That was all.")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
