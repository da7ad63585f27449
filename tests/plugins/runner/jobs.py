"""The plugin `runner` with fake programs, and signed requests for its jobs."""

import hmac
import json
from itertools import count

from plugins.runner import Plugin
from serfd.hooks import ProcessResult, Seconds

SECRET = "correct horse battery"
JOB_TIME = 10.0
_ids = count(1)


def signed(job, secret=SECRET, **fields):
    """Return a request as `serfctl run` makes it, at the virtual time `time`."""
    body = json.dumps({"job": job, "id": f"{next(_ids):016x}", **fields}).encode()
    return hmac.new(secret.encode(), body, "sha256").hexdigest().encode() + b" " + body


class Runner(Plugin):
    """The plugin with programs that take 10 s of virtual time, on a virtual wall clock."""

    def __init__(self, agent, settings):
        agent.run = self._pretend
        agent.wall_clock = self._signing_clock
        super().__init__(agent, settings)
        self.clock_error = 0.0
        self.spans = []
        """The times at which programs started and ended."""
        self.status = 0

    def _signing_clock(self):
        return self._agent.reactor.seconds() + self.clock_error

    def end_now(self):
        """Note that the last program ends now, because its machine fails."""
        self.spans[-1][1] = self._agent.reactor.seconds()

    def _pretend(self, argv, *, timeout, output_max, stdin=b"", pid_file=None):
        clock = self._agent.reactor
        began = clock.seconds()
        span = [began, began + JOB_TIME]
        self.spans.append(span)
        result = ProcessResult(self.status, b"", b"", False, Seconds(JOB_TIME))
        return self._agent.sleep(JOB_TIME).addCallback(lambda _: result)


def answers(cluster, payload, **options):
    return {
        name: json.loads(answer)
        for name, answer in cluster.query("run", payload, **options).items()
    }
