"""A disk whose writes end only when a test lets them."""

from twisted.internet.defer import Deferred


class HangingDisk:
    """Lets the threads that write the daemon's files wait."""

    def __init__(self, folder):
        self._waiting = []

    def fail(self, agent):
        self._threads = agent._agent.threads
        self._threads.run = self._wait

    def recover(self):
        del self._threads.run
        for each in self._waiting:
            each.callback(None)

    def _wait(self, *args):
        self._waiting.append(Deferred().addCallback(lambda _: self._threads.run(*args)))
        return self._waiting[-1]
