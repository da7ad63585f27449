"""`HostNames` with name servers whose answers a test chooses."""

import socket
import threading

from serfd.features.toolkit.host_names import HostNames


class Resolver:
    def __init__(self, **answers):
        self.answers, self.now, self.asked = answers, 0.0, []
        self.names = HostNames(self.getaddrinfo, lambda: self.now)

    def getaddrinfo(self, name, port, **options):
        self.asked.append(name)
        answer = self.answers.get(name, socket.EAI_NONAME)
        if callable(answer):
            answer = answer()
        if isinstance(answer, int):
            raise socket.gaierror(answer, "no")
        return [(0, 0, 0, "", (ip, 0)) for ip in answer]

    def render(self, *names):
        self.names.begin()
        return self.names.addresses(names)

    def is_outdated_after(self, seconds):
        self.now += seconds
        self.names.refresh()
        finish_lookups()
        is_outdated = self.names.refresh()
        finish_lookups()
        return is_outdated


def finish_lookups():
    for thread in threading.enumerate():
        if thread.name.startswith("lookup of"):
            thread.join(10)
